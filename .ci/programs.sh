# Installs the real programs that tests need. Sourced by .ci/run, which sets $work and $summary.
# A program that cannot be installed does not fail the run: the summary names it, and the tests that were skipped.

not_installed() { echo "NOT INSTALLED: $*" >>"$summary"; }

# from_debian PACKAGE...: only with CI=true, because it changes the machine
from_debian() {
    if [ "${CI:-}" != true ] || [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then return; fi
    if dpkg --status "$@" >/dev/null 2>&1; then return; fi
    if [ ! -e "$work/apt-updated" ]; then
        apt-get -o Acquire::http::Timeout=10 -o Acquire::Retries=0 update >"$work/apt-updated" 2>&1 || true
    fi
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "$@" >/dev/null 2>&1 ||
        not_installed "$*: apt-get failed"
}

# from_conda_forge FOLDER PACKAGE...
from_conda_forge() {
    command -v micromamba >/dev/null || { not_installed "${*:2}: there is no micromamba" && return; }
    timeout 300 micromamba create -y -p "$work/$1" -c conda-forge --override-channels "${@:2}" >/dev/null 2>&1 ||
        { rm -rf "${work:?}/$1" && not_installed "${*:2}: micromamba failed"; }
}

# from_go FOLDER PACKAGE. Without inlining, there is a quarter less to compile
from_go() {
    GOBIN="$work/$1" timeout 600 go install -gcflags=all=-l "github.com/nats-io/$2" >/dev/null 2>&1 ||
        not_installed "$2: go install failed"
}

# Writes to $work/newest-python the path of the newest version in pyproject.toml that is here or can be installed
find_newest_python() {
    for version in $(sed -n 's/.*Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml | sort --version-sort --reverse); do
        "python$version" -c 'import ensurepip' 2>/dev/null || from_conda_forge python "python=$version"
        if found=$(PATH="$work/python/bin:$PATH" "python$version" -c 'import ensurepip, sys; print(sys.executable)' 2>/dev/null); then
            echo "$found" >"$work/newest-python"
            return
        fi
    done
}

# install_programs STAGE
install_programs() {
    from_debian nginx libnginx-mod-stream haproxy openssh-client openssh-server sudo iproute2 zsh fish tcsh libarchive-tools
    from_debian caddy
    from_debian systemd-container procps dbus nftables
    from_debian docker.io busybox-static containernetworking-plugins
    test -n "${COMPOSE_PROGRAMS:-}" || from_conda_forge compose docker-compose traefik
    test -n "${KUBERNETES_PROGRAMS:-}" || command -v kube-apiserver >/dev/null || from_conda_forge kubernetes kubernetes-server kubernetes-client etcd coredns
    if [ "$1" = thorough ]; then
        from_debian chromium
        command -v promtool >/dev/null || from_debian prometheus
        command -v nats >/dev/null || from_go go natscli/nats@v0.5.1
        command -v nsc >/dev/null || from_go go nsc/v2@v2.15.0
        test -n "${OLDEST_NATS_CLI:-}" || from_go go-oldest natscli/nats@v0.2.2
    elif [ "$1" = commit ]; then
        find_newest_python
    fi
}

export_programs() {
    if [ -d "$work/kubernetes" ]; then export KUBERNETES_PROGRAMS="$work/kubernetes/bin"; fi
    if [ -d "$work/compose" ]; then export COMPOSE_PROGRAMS="$work/compose/bin"; fi
    if [ -d "$work/go" ]; then export PATH="$work/go:$PATH"; fi
    if [ -x "$work/go-oldest/nats" ]; then export OLDEST_NATS_CLI="$work/go-oldest/nats"; fi
}
