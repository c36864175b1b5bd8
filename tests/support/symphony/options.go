package main

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/conf"
	"github.com/nats-io/nats-server/v2/server"
)

type block = map[string]any

// loadOptions returns the options of nats.config, with those that the program sets.
func (node *instance) loadOptions() (*server.Options, error) {
	file := filepath.Join(node.Configuration, "nats.config")
	generated := filepath.Join(node.path("location"), "nats.generated.conf")
	if node.Loading == "include" {
		generated = filepath.Join(node.Configuration, "nats.generated.conf")
		write(generated, "")
	}
	completed, err := conf.ParseFile(file)
	if err != nil {
		return nil, err
	}
	own := node.ownOptions(completed)
	// a later block replaces an earlier one of the same name, so a file of changes has each of its blocks whole
	changes := block{}
	for key, value := range own {
		setKey(completed, key, value)
		top, _, _ := strings.Cut(key, ".")
		changes[top] = completed[top]
	}

	var options *server.Options
	switch node.Loading {
	case "fields":
		if options, err = server.ProcessConfigFile(file); err == nil {
			setFields(options, own, completed)
		}
	case "string":
		options = &server.Options{}
		err = options.ProcessConfigString(configText(completed))
	case "temporary":
		// a reload must have the path of the start
		temporary := filepath.Join(os.TempDir(), fmt.Sprintf("symphony-%d.conf", os.Getpid()))
		defer os.Remove(temporary)
		options, err = server.ProcessConfigFile(write(temporary, configText(completed)))
	case "generated":
		options, err = server.ProcessConfigFile(write(generated, configText(completed)))
	case "wrapper":
		include := fmt.Sprintf("include %q\n", must(filepath.Rel(filepath.Dir(generated), file)))
		options, err = server.ProcessConfigFile(write(generated, include+configText(changes)))
	case "include":
		write(generated, configText(changes))
		options, err = server.ProcessConfigFile(file)
	}
	if err != nil {
		return nil, err
	}
	options.NoSigs = node.Reload != "server"
	node.secureRoutes(options)
	return options, nil
}

// ownOptions returns the options that the program sets, with the values of this node for their placeholders.
func (node *instance) ownOptions(file block) block {
	host := must(os.Hostname())
	port := fmt.Sprint(server.DEFAULT_PORT)
	if value, isSet := file["port"]; isSet {
		port = fmt.Sprint(value)
	}
	routePort := ""
	if cluster, isClustered := file["cluster"].(block); isClustered {
		_, routePort, _ = net.SplitHostPort(fmt.Sprint(cluster["listen"]))
	}
	operator := node.setting("operator_jwt")
	placeholders := strings.NewReplacer(
		"{configuration}", node.Configuration,
		"{data}", node.path("location"),
		"{host}", host,
		"{address}", must(net.LookupHost(host))[0],
		"{port}", port,
		"{route_port}", routePort,
		"{salt}", node.setting("salt"),
		"{operator_jwt}", operator,
		"{system_key}", must(jwt.DecodeOperatorClaims(operator)).SystemAccount,
		"{symphony_key}", must(node.symphonyKey().PublicKey()),
		"{symphony_jwt}", node.setting("symphony_jwt"),
	)
	var own block
	decoder := json.NewDecoder(strings.NewReader(placeholders.Replace(string(must(json.Marshal(node.Program))))))
	decoder.UseNumber()
	check(decoder.Decode(&own))
	return own
}

func setKey(parent block, key string, value any) {
	name, rest, isNested := strings.Cut(key, ".")
	if !isNested {
		parent[name] = value
		return
	}
	if _, exists := parent[name].(block); !exists {
		parent[name] = block{}
	}
	setKey(parent[name].(block), rest, value)
}

func configText(entries block) string {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	for key, value := range entries {
		text.WriteString(key + ": ")
		check(encoder.Encode(value))
	}
	return text.String()
}

func write(path, text string) string {
	check(os.WriteFile(path, []byte(text), 0o600))
	return path
}

// setFields assigns the program's own options. The resolver and TLS are built from their completed blocks.
func setFields(options *server.Options, own, completed block) {
	changed := map[string]bool{}
	for key, value := range own {
		top, _, _ := strings.Cut(key, ".")
		changed[top] = true
		if top != "resolver" && top != "resolver_preload" && top != "tls" {
			setField(options, key, value)
		}
	}
	options.JetStream = options.JetStream || changed["jetstream"]
	if changed["resolver"] {
		if options.AccountResolver != nil {
			options.AccountResolver.Close()
		}
		options.AccountResolver = newResolver(completed["resolver"].(block))
	}
	if changed["resolver_preload"] {
		for account, token := range completed["resolver_preload"].(block) {
			check(options.AccountResolver.Store(account, token.(string)))
		}
	}
	if changed["tls"] {
		files := completed["tls"].(block)
		options.TLSConfig = must(server.GenTLSConfig(&server.TLSConfigOpts{
			CertFile: files["cert_file"].(string), KeyFile: files["key_file"].(string), CaFile: files["ca_file"].(string),
		}))
	}
}

func setField(options *server.Options, key string, value any) {
	text := fmt.Sprint(value)
	switch {
	case key == "operator":
		options.TrustedOperators = []*jwt.OperatorClaims{must(jwt.DecodeOperatorClaims(text))}
	case key == "http":
		options.HTTPHost, options.HTTPPort = hostAndPort(text)
	case key == "cluster.listen":
		options.Cluster.Host, options.Cluster.Port = hostAndPort(text)
	case key == "jetstream.sync_interval" && text == "always":
		options.SyncAlways = true
	case key == "jetstream.strict":
		options.NoJetStreamStrict = !value.(bool)
	default:
		field := fieldsOf(options)[key]
		if duration, isDuration := field.(*time.Duration); isDuration {
			*duration = must(time.ParseDuration(text))
		} else if err := json.Unmarshal(must(json.Marshal(value)), field); err != nil {
			check(fmt.Errorf("option %s: %w", key, err))
		}
	}
}

// fieldsOf returns the fields by their keys in nats.config.
func fieldsOf(options *server.Options) map[string]any {
	return map[string]any{
		"authorization.timeout":              &options.AuthTimeout,
		"client_advertise":                   &options.ClientAdvertise,
		"cluster.advertise":                  &options.Cluster.Advertise,
		"cluster.compression":                &options.Cluster.Compression.Mode,
		"cluster.connect_retries":            &options.Cluster.ConnectRetries,
		"cluster.name":                       &options.Cluster.Name,
		"cluster.no_advertise":               &options.Cluster.NoAdvertise,
		"cluster.ping_interval":              &options.Cluster.PingInterval,
		"cluster.pool_size":                  &options.Cluster.PoolSize,
		"connect_error_reports":              &options.ConnectErrorReports,
		"debug":                              &options.Debug,
		"host":                               &options.Host,
		"http_base_path":                     &options.HTTPBasePath,
		"jetstream.domain":                   &options.JetStreamDomain,
		"jetstream.key":                      &options.JetStreamKey,
		"jetstream.limits.max_ack_pending":   &options.JetStreamLimits.MaxAckPending,
		"jetstream.limits.max_ha_assets":     &options.JetStreamLimits.MaxHAAssets,
		"jetstream.limits.max_request_batch": &options.JetStreamLimits.MaxRequestBatch,
		"jetstream.max_buffered_msgs":        &options.StreamMaxBufferedMsgs,
		"jetstream.max_file":                 &options.JetStreamMaxStore,
		"jetstream.max_mem":                  &options.JetStreamMaxMemory,
		"jetstream.max_outstanding_catchup":  &options.JetStreamMaxCatchup,
		"jetstream.request_queue_limit":      &options.JetStreamRequestQueueLimit,
		"jetstream.store_dir":                &options.StoreDir,
		"jetstream.sync_interval":            &options.SyncInterval,
		"jetstream.unique_tag":               &options.JetStreamUniqueTag,
		"lame_duck_duration":                 &options.LameDuckDuration,
		"leafnodes.port":                     &options.LeafNode.Port,
		"logfile":                            &options.LogFile,
		"logfile_size_limit":                 &options.LogSizeLimit,
		"logtime":                            &options.Logtime,
		"logtime_utc":                        &options.LogtimeUTC,
		"max_closed_clients":                 &options.MaxClosedClients,
		"max_connections":                    &options.MaxConn,
		"max_control_line":                   &options.MaxControlLine,
		"max_payload":                        &options.MaxPayload,
		"max_pending":                        &options.MaxPending,
		"max_subscriptions":                  &options.MaxSubs,
		"mqtt.port":                          &options.MQTT.Port,
		"no_sublist_cache":                   &options.NoSublistCache,
		"pid_file":                           &options.PidFile,
		"ping_interval":                      &options.PingInterval,
		"ping_max":                           &options.MaxPingsOut,
		"port":                               &options.Port,
		"ports_file_dir":                     &options.PortsFileDir,
		"server_metadata":                    &options.Metadata,
		"server_name":                        &options.ServerName,
		"server_tags":                        &options.Tags,
		"system_account":                     &options.SystemAccount,
		"websocket.advertise":                &options.Websocket.Advertise,
		"websocket.allowed_origins":          &options.Websocket.AllowedOrigins,
		"websocket.compression":              &options.Websocket.Compression,
		"websocket.handshake_timeout":        &options.Websocket.HandshakeTimeout,
		"websocket.host":                     &options.Websocket.Host,
		"websocket.jwt_cookie":               &options.Websocket.JWTCookie,
		"websocket.no_tls":                   &options.Websocket.NoTLS,
		"websocket.port":                     &options.Websocket.Port,
		"write_deadline":                     &options.WriteDeadline,
	}
}

func hostAndPort(address string) (string, int) {
	host, port, err := net.SplitHostPort(address)
	check(err)
	return host, must(strconv.Atoi(port))
}

func newResolver(entries block) server.AccountResolver {
	resolver := struct {
		Dir, Interval, Timeout string
		Limit                  int64
		AllowDelete            bool `json:"allow_delete"`
	}{Interval: "1m", Timeout: "1.9s"}
	check(json.Unmarshal(must(json.Marshal(entries)), &resolver))
	deletion := server.NoDelete
	if resolver.AllowDelete {
		deletion = server.RenameDeleted
	}
	interval := must(time.ParseDuration(resolver.Interval))
	timeout := server.FetchTimeout(must(time.ParseDuration(resolver.Timeout)))
	return must(server.NewDirAccResolver(resolver.Dir, resolver.Limit, interval, deletion, timeout))
}

// secureRoutes gives the routes the certificate of the client port, as Symphony does, and a password if one is drawn.
func (node *instance) secureRoutes(options *server.Options) {
	cluster := &options.Cluster
	if cluster.Port == 0 {
		return
	}
	if options.TLSConfig != nil && cluster.TLSConfig == nil {
		cluster.TLSConfig = options.TLSConfig.Clone()
		cluster.TLSConfig.RootCAs = options.TLSConfig.ClientCAs
		cluster.TLSConfig.ClientAuth = tls.RequireAndVerifyClientCert
	}
	if node.HasRoutePassword {
		cluster.Username = "symphony"
		cluster.Password = node.setting("salt")
		for _, route := range options.Routes {
			route.User = url.UserPassword(cluster.Username, cluster.Password)
		}
	}
}
