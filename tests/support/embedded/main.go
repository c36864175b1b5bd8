// A nats-server that encrypts its routes with the certificate of the client port, as Symphony does.
// It takes the arguments of nats-server. tests/support/servers.py builds it for any version.
package main

import (
	"crypto/tls"
	"flag"
	"os"
	"os/signal"
	"syscall"

	"github.com/nats-io/nats-server/v2/server"
)

func loadOptions() (*server.Options, error) {
	flags := flag.NewFlagSet("nats-server", flag.ExitOnError)
	options, err := server.ConfigureOptions(
		flags, os.Args[1:], server.PrintServerAndExit, flags.PrintDefaults, server.PrintTLSHelpAndDie)
	if err != nil {
		return nil, err
	}
	// the server's own reload would read the file without this function
	options.NoSigs = true
	cluster := &options.Cluster
	if options.TLSConfig == nil || cluster.Port == 0 || cluster.TLSConfig != nil {
		return options, nil
	}
	cluster.TLSConfig = options.TLSConfig.Clone()
	cluster.TLSConfig.RootCAs = options.TLSConfig.ClientCAs
	cluster.TLSConfig.ClientAuth = tls.RequireAndVerifyClientCert
	return options, nil
}

func handleSignals(running *server.Server) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM)
	for <-signals == syscall.SIGHUP {
		options, err := loadOptions()
		if err == nil {
			err = running.ReloadOptions(options)
		}
		if err != nil {
			running.Errorf("Failed to reload server configuration: %s", err)
		}
	}
	running.Shutdown()
}

func exitOn(err error) {
	if err != nil {
		server.PrintAndDie("nats-server: " + err.Error())
	}
}

func main() {
	options, err := loadOptions()
	exitOn(err)
	if options.CheckConfig {
		return
	}
	running, err := server.NewServer(options)
	exitOn(err)
	running.ConfigureLogger()
	go handleSignals(running)
	running.Start()
	running.WaitForShutdown()
}
