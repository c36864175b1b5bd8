// A stand-in for a Symphony instance: one process that embeds nats-server, in the way that a description says.
// tests/support/servers.py builds it, and tests/hosts/symphonies appends the description to the program.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"
)

type instance struct {
	description
	settings any // symphony.config
	isReady  atomic.Bool
}

func main() {
	node := &instance{description: readDescription()}
	switch node.LogFormat {
	case "text":
		slog.SetDefault(slog.New(slog.NewTextHandler(os.Stdout, nil)))
	case "json":
		slog.SetDefault(slog.New(slog.NewJSONHandler(os.Stdout, nil)))
	}
	node.Configuration = must(filepath.Abs(node.configurationDirectory()))
	check(json.Unmarshal(must(os.ReadFile(filepath.Join(node.Configuration, "symphony.config"))), &node.settings))
	if node.ChangesDirectory {
		check(os.Chdir(node.path("location")))
	}

	options := must(node.loadOptions())
	embedded := must(server.NewServer(options))
	if node.ServerLog == "own" {
		embedded.ConfigureLogger()
	} else {
		embedded.SetLogger(forwarder{hasNotices: node.ServerLog == "forwarded"}, false, false)
	}
	if options.NoSigs {
		go node.handleSignals(embedded)
	}
	embedded.Start()
	go func() { check(http.ListenAndServe(":"+node.setting("ui_port"), node)) }()
	go node.start(embedded, options)
	embedded.WaitForShutdown()
}

func (node *instance) configurationDirectory() string {
	lastArgument := os.Args[len(os.Args)-1]
	switch node.FoundBy {
	case "directory argument":
		return lastArgument
	case "file argument":
		return filepath.Dir(lastArgument)
	case "variable":
		return os.Getenv("SYMPHONY_CONFIG_DIR")
	case "working directory":
		return "."
	}
	return node.Configuration
}

func (node *instance) handleSignals(embedded *server.Server) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM)
	for <-signals == syscall.SIGHUP {
		if node.Reload == "ignored" {
			continue
		}
		options, err := node.loadOptions()
		if err == nil {
			err = embedded.ReloadOptions(options)
		}
		if err != nil {
			slog.Error("Reload failed", "error", err)
		}
	}
	slog.Info("Shutting down")
	embedded.Shutdown()
}

// start creates or scales up Symphony's buckets, with retries while there is no quorum, and then reports readiness.
func (node *instance) start(embedded *server.Server, options *server.Options) {
	if !embedded.ReadyForConnections(time.Minute) {
		check(errors.New("the messaging server did not start"))
	}
	user := must(nkeys.CreateUser())
	token := must(jwt.NewUserClaims(must(user.PublicKey())).Encode(node.symphonyKey()))
	login := nats.UserJWTAndSeed(token, string(must(user.Seed())))
	client := must(nats.Connect("", nats.InProcessServer(embedded), login, nats.Timeout(time.Minute)))

	replicas := 1
	if len(options.Routes) >= 2 {
		replicas = 3
	}
	store := must(jetstream.New(client))
	for _, bucket := range node.Buckets {
		for pause := 250 * time.Millisecond; ; pause = min(2*pause, time.Second) {
			deadline, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			_, err := store.CreateOrUpdateKeyValue(deadline, jetstream.KeyValueConfig{Bucket: bucket, Replicas: replicas})
			cancel()
			if err == nil {
				break
			}
			slog.Warn("failed to create KV", "bucket", bucket, "error", err)
			time.Sleep(pause)
		}
	}
	must(client.QueueSubscribe("cirata.services.cluster.info", "symphony", func(request *nats.Msg) {
		request.Respond([]byte(node.Responses["cluster.info"].Body))
	}))
	slog.Info("Cluster ready", "clusterName", options.Cluster.Name, "routes", embedded.NumRemotes())
	slog.Info("Symphony ready", "url", embedded.ClientURL())
	node.isReady.Store(true)
}

func (node *instance) ServeHTTP(writer http.ResponseWriter, request *http.Request) {
	endpoint, isAPI := strings.CutPrefix(request.URL.Path, "/api/v1/")
	drawn, isKnown := node.Responses[endpoint]
	if !isAPI || !isKnown {
		drawn = node.Responses["other"]
	}
	isProbe := endpoint == "health" || endpoint == "ready"
	if isProbe && drawn.Status == http.StatusOK && !node.isReady.Load() {
		drawn = response{http.StatusServiceUnavailable, `{"status":"degraded"}`}
	}
	if strings.HasPrefix(drawn.Body, "{") {
		writer.Header().Set("Content-Type", "application/json")
	}
	if drawn.Status == http.StatusFound {
		writer.Header().Set("Location", "/login")
	}
	writer.WriteHeader(drawn.Status)
	io.WriteString(writer, strings.ReplaceAll(drawn.Body, "{host}", must(os.Hostname())))
}

// forwarder writes the lines of the server into Symphony's log.
type forwarder struct{ hasNotices bool }

func (log forwarder) Noticef(format string, values ...any) {
	if log.hasNotices {
		slog.Info(fmt.Sprintf(format, values...), "component", "nats")
	}
}

func (forwarder) Warnf(format string, values ...any) {
	slog.Warn(fmt.Sprintf(format, values...), "component", "nats")
}

func (forwarder) Errorf(format string, values ...any) {
	slog.Error(fmt.Sprintf(format, values...), "component", "nats")
}

func (log forwarder) Fatalf(format string, values ...any) {
	log.Errorf(format, values...)
	os.Exit(1)
}

func (forwarder) Debugf(string, ...any) {}
func (forwarder) Tracef(string, ...any) {}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "symphony:", err)
		os.Exit(1)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
