"""Allowlist of the nats.config values that may be shown: harmless options (opts.go), each with its shape.

An option that is not here is masked. So that no new option is forgotten, tests/unit/formats/test_harmless.py demands
that each is either here or in its list of secret options.

This table is separate from ``option_kinds``, because whether a value may be shown depends on its whole path. For
example, ``permissions`` is validated alike everywhere, but is masked inside ``users``. This table also has blocks
that
are not validated, such as the imports and exports of accounts.
"""

from __future__ import annotations

from typing import Final

from symphony_doctor.formats.secrets.harmless import SettingGroup, Shape, every

_FLAG = Shape.FLAG
_NUMBER = Shape.NUMBER
_SIZE = Shape.SIZE
_DURATION = Shape.DURATION
_WORD = Shape.WORD
_NAME = Shape.NAME
_PATH = Shape.PATH
_ADDRESS = Shape.ADDRESS
_PORT = Shape.PORT
_PUBLIC = Shape.PUBLIC


_SUBJECTS: Final = SettingGroup(every(_NAME, "allow deny"), plain=_NAME)
_PERMISSIONS: Final = SettingGroup(
    {
        **every(_SUBJECTS, "publish pub import subscribe sub export"),
        **every(
            SettingGroup(
                {
                    **every(_NUMBER, "max max_msgs max_messages max_responses"),
                    **every(_DURATION, "expires expiration ttl"),
                },
                plain=_FLAG,
            ),
            "allow_responses publish_allow_responses",
        ),
    }
)
_COMPRESSION: Final = SettingGroup(
    {"mode": _WORD, **every(_DURATION, "rtt_thresholds thresholds rtts rtt")}, plain=_WORD
)
_CERTIFICATE: Final = every(_PATH, "cert_file key_file")
_TLS: Final = SettingGroup(
    {
        **_CERTIFICATE,
        "ca_file": _PATH,
        **every(
            _FLAG,
            "insecure verify_and_map verify_cert_and_check_known_urls allow_insecure_cipher_suites "
            "cert_match_skip_invalid",
        ),
        "verify": _WORD,
        **every(Shape.CIPHER, "cipher_suites curve_preferences"),
        **every(_DURATION, "timeout handshake_first first immediate"),
        "connection_rate_limit": _NUMBER,
        "pinned_certs": Shape.DIGEST,
        **every(_WORD, "cert_store cert_match_by"),
        **every(_NAME, "cert_match ca_certs_match"),
        **every(SettingGroup(_CERTIFICATE), "certs certificates"),
        "min_version": Shape.VERSION,
        "ocsp_peer": SettingGroup(
            {
                **every(_FLAG, "verify warn_only unknown_is_good allow_when_ca_unreachable"),
                **every(_DURATION, "ca_timeout allowed_clockskew cache_ttl_when_next_update_unset"),
            },
            plain=_FLAG,
        ),
    }
)
_LISTEN: Final = {"listen": _ADDRESS, "port": _PORT, **every(_ADDRESS, "host net advertise"), "tls": _TLS}
_DEADLINES: Final = {"write_deadline": _DURATION, "write_timeout": _WORD}
_ONLY_TIMEOUT: Final = SettingGroup({"timeout": _DURATION})
"""An `authorization` whose users and passwords are masked."""
_MAPPINGS: Final = SettingGroup(
    {},
    each=SettingGroup(
        {**every(_NAME, "destination dest cluster"), "weight": _NUMBER},
        plain=_NAME,
    ),
)

_CLUSTER: Final = SettingGroup(
    {
        **_LISTEN,
        **_DEADLINES,
        **every(_NAME, "name accounts"),
        "authorization": _ONLY_TIMEOUT,
        **every(_ADDRESS, "routes cluster_advertise"),
        **every(_FLAG, "no_advertise connect_backoff"),
        **every(_NUMBER, "connect_retries pool_size ping_max"),
        "permissions": _PERMISSIONS,
        "compression": _COMPRESSION,
        "ping_interval": _DURATION,
    }
)
_JETSTREAM_LIMITS: Final = SettingGroup(
    {
        **every(_NUMBER, "max_ack_pending max_ha_assets max_request_batch default_max_consumers"),
        "duplicate_window": _DURATION,
        "batch": SettingGroup(
            {**every(_NUMBER, "max_inflight_per_stream max_inflight_total max_msgs"), "timeout": _DURATION}
        ),
    }
)
_JETSTREAM: Final = SettingGroup(
    {
        **every(_PATH, "store store_dir storedir"),
        **every(_DURATION, "sync sync_interval"),
        **every(
            _SIZE,
            "max_memory_store max_mem_store max_mem max_file_store max_file max_outstanding_catchup max_buffered_size "
            "meta_compact_size",
        ),
        **every(_FLAG, "strict enable enabled meta_compact_sync"),
        **every(_NAME, "domain unique_tag extension_hint"),
        "cipher": Shape.CIPHER,
        "limits": _JETSTREAM_LIMITS,
        "tpm": SettingGroup({"keys_file": _PATH, "pcr": _NUMBER, "cipher": Shape.CIPHER}),
        **every(_NUMBER, "max_buffered_msgs request_queue_limit info_queue_limit meta_compact max_concurrent_io"),
    },
    plain=_FLAG,
)
_WEBSOCKET: Final = SettingGroup(
    {
        **_LISTEN,
        **every(_FLAG, "no_tls same_origin compress compression"),
        **every(_ADDRESS, "allowed_origins allowed_origin allow_origins allow_origin origins origin"),
        **every(_DURATION, "handshake_timeout ping_interval"),
        **every(_ONLY_TIMEOUT, "authorization authentication"),
        # names of cookies, not what is in them
        **every(_NAME, "jwt_cookie user_cookie pass_cookie token_cookie no_auth_user"),
    }
)
_MQTT: Final = SettingGroup(
    {
        **_LISTEN,
        **every(_ONLY_TIMEOUT, "authorization authentication"),
        **every(_NAME, "no_auth_user js_domain"),
        **every(
            _DURATION,
            "ack_wait ackwait js_api_timeout api_timeout consumer_inactive_threshold consumer_auto_cleanup",
        ),
        **every(_NUMBER, "max_ack_pending max_pending max_inflight stream_replicas consumer_replicas"),
        **every(_FLAG, "consumer_memory_storage reject_qos2_publish downgrade_qos2_subscribe"),
    }
)
_GATEWAY: Final = SettingGroup(
    {
        **_LISTEN,
        **_DEADLINES,
        "name": _NAME,
        "authorization": _ONLY_TIMEOUT,
        **every(_NUMBER, "connect_retries ping_max"),
        "ping_interval": _DURATION,
        **every(_FLAG, "connect_backoff reject_unknown reject_unknown_cluster"),
        "gateways": SettingGroup({"name": _NAME, "tls": _TLS, **every(_ADDRESS, "url urls")}),
    }
)
_REMOTE: Final = SettingGroup(
    {
        **every(_ADDRESS, "url urls"),
        **every(_NAME, "account local deny_imports deny_import deny_exports deny_export"),
        **every(_PATH, "creds credentials"),
        "tls": _TLS,
        **every(
            _FLAG,
            "no_randomize dont_randomize hub ws_compress ws_compression websocket_compress websocket_compression "
            "ws_no_masking websocket_no_masking isolate_leafnode_interest isolate request_isolation disabled "
            "ignore_discovered_servers",
        ),
        **every(_DURATION, "jetstream_cluster_migrate js_cluster_migrate first_info_timeout dial_timeout"),
        "compression": _COMPRESSION,
        "proxy": SettingGroup({"url": _ADDRESS, "timeout": _DURATION}),
    }
)
_LEAFNODES: Final = SettingGroup(
    {
        **_LISTEN,
        **_DEADLINES,
        "authorization": _ONLY_TIMEOUT,
        "remotes": _REMOTE,
        **every(_DURATION, "reconnect reconnect_delay reconnect_interval dial_timeout ping_interval"),
        "ping_max": _NUMBER,
        "leafnode_advertise": _ADDRESS,
        **every(_FLAG, "no_advertise isolate_leafnode_interest isolate"),
        **every(Shape.VERSION, "min_version minimum_version"),
        "compression": _COMPRESSION,
    }
)
_SHARED: Final = SettingGroup({**every(_NAME, "account subject")}, plain=_NAME)
_ACCOUNT: Final = SettingGroup(
    {
        "nkey": _PUBLIC,
        "imports": SettingGroup(
            {**every(_SHARED, "stream service"), **every(_NAME, "prefix to"), **every(_FLAG, "share allow_trace")}
        ),
        "exports": SettingGroup(
            {
                **every(_NAME, "stream service accounts"),
                **every(_WORD, "response response_type"),
                **every(_DURATION, "threshold response_threshold response_max_time response_time"),
                "latency": SettingGroup({"sampling": _NUMBER, "subject": _NAME}, plain=_NAME),
                "account_token_position": _NUMBER,
                "allow_trace": _FLAG,
            }
        ),
        "jetstream": SettingGroup(
            {
                **every(
                    _SIZE,
                    "max_memory max_mem mem memory max_store max_file max_disk store disk max_streams streams "
                    "max_consumers consumers mem_max_stream_bytes memory_max_stream_bytes disk_max_stream_bytes "
                    "store_max_stream_bytes max_ack_pending",
                ),
                **every(_FLAG, "max_bytes_required max_stream_bytes max_bytes"),
                "cluster_traffic": _NAME,
            },
            plain=_FLAG,
        ),
        "default_permissions": _PERMISSIONS,
        **every(_MAPPINGS, "mappings maps"),
        "limits": SettingGroup(
            every(
                _SIZE,
                "max_connections max_conn max_subscriptions max_subs max_payload max_pay max_leafnodes max_leafs",
            )
        ),
        **every(SettingGroup({"dest": _NAME, "sampling": _NUMBER}, plain=_NAME), "msg_trace trace_dest"),
    }
)
_RESOLVER: Final = SettingGroup(
    {
        "dir": _PATH,
        "type": _WORD,
        **every(_FLAG, "allow_delete hard_delete"),
        "limit": _NUMBER,
        **every(_DURATION, "ttl interval timeout"),
    },
    plain=_ADDRESS,
)

OPTIONS: Final = SettingGroup(
    {
        **_LISTEN,
        **_DEADLINES,
        **every(_ADDRESS, "client_advertise http https remote_syslog"),
        **every(_PORT, "http_port monitor_port https_port prof_port"),
        **every(_NAME, "server_name no_auth_user system_account system server_tags http_base_path"),
        **every(_PATH, "store_dir storedir logfile log_file pidfile pid_file ports_file_dir"),
        **every(
            _FLAG,
            "debug trace trace_verbose trace_headers logtime logtime_utc disable_sublist_cache no_sublist_cache syslog "
            "proxy_protocol allow_non_tls no_system_account no_system no_sys_acc no_header_support "
            "no_fast_producer_stall",
        ),
        **every(
            _SIZE,
            "logfile_size_limit log_size_limit logfile_max_num log_max_num prof_block_rate max_control_line "
            "max_payload max_pending max_connections max_conn max_traced_msg_len max_subscriptions max_subs "
            "max_sub_tokens max_subscription_tokens ping_max connect_error_reports reconnect_error_reports "
            "max_closed_clients max_connect_line",
        ),
        "allowed_algorithms": _NAME,
        **every(_DURATION, "ping_interval lame_duck_duration lame_duck_grace_period"),
        **every(_MAPPINGS, "mappings maps"),
        "accounts": SettingGroup({}, each=_ACCOUNT),
        "authorization": SettingGroup(
            {
                "timeout": _DURATION,
                **every(_PERMISSIONS, "default_permission default_permissions permissions"),
                **every(
                    SettingGroup({"issuer": _PUBLIC, **every(_NAME, "account acc allowed_accounts")}),
                    "auth_callout auth_hook",
                ),
                "proxy_required": _FLAG,
            }
        ),
        "cluster": _CLUSTER,
        "gateway": _GATEWAY,
        **every(_LEAFNODES, "leaf leafnode leafnodes"),
        "jetstream": _JETSTREAM,
        "ocsp": SettingGroup({"mode": _WORD, **every(_ADDRESS, "urls url")}, plain=_FLAG),
        "ocsp_cache": SettingGroup(
            {"type": _WORD, "local_store": _PATH, "preserve_revoked": _FLAG, "save_interval": _DURATION}, plain=_FLAG
        ),
        # the path of a file, or the JWT itself, which is public
        **every(_PATH, "operator operators roots root root_operators root_operator"),
        **every(_RESOLVER, "resolver account_resolver accounts_resolver"),
        "resolver_tls": _TLS,
        "resolver_preload": SettingGroup({}, each=_PUBLIC),
        **every(_PUBLIC, "resolver_pinned_accounts trusted trusted_keys"),
        **every(_WEBSOCKET, "websocket ws"),
        "mqtt": _MQTT,
        "feature_flags": SettingGroup({}, each=_FLAG),
        "default_js_domain": SettingGroup({}, each=_NAME),
        "proxies": SettingGroup({"trusted": SettingGroup(every(_PUBLIC, "key public_key"))}),
    }
)

LOGIN: Final = frozenset(
    {
        "user", "username", "pass", "password", "nkey", "token", "seed", "account", "permission", "permissions",
        "authorization", "users", "timeout", "allowed_connection_types", "connection_types", "clients",
        "proxy_required", "publish", "subscribe", "allow", "deny", "headers",
    }
)  # fmt: skip
"""Keys that may be shown inside a masked block such as ``users``. Any other key there could be a secret."""
