// A client with nats.go.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func fetch(ctx context.Context, js jetstream.JetStream, name string) error {
	consumer, err := js.Consumer(ctx, "ORDERS", name)
	if err != nil {
		return err
	}
	batch, err := consumer.Fetch(20, jetstream.FetchMaxWait(time.Second))
	if err != nil {
		return err
	}
	for range batch.Messages() {
	}
	return batch.Error()
}

func act(url, credentials, action, name string) error {
	connection, err := nats.Connect(url, nats.UserCredentials(credentials))
	if err != nil {
		return err
	}
	js, err := jetstream.New(connection)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	switch action {
	case "request":
		_, err = connection.Request(name, []byte("order"), time.Second)
	case "large":
		err = connection.Publish(name, make([]byte, 2<<20))
	case "store":
		_, err = js.Publish(ctx, name, make([]byte, 100))
	case "stream":
		_, err = js.Stream(ctx, name)
	case "create":
		_, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Subjects: []string{"more.>"}})
	case "fetch":
		err = fetch(ctx, js, name)
	case "bucket":
		_, err = js.KeyValue(ctx, name)
	case "key":
		var bucket jetstream.KeyValue
		if bucket, err = js.KeyValue(ctx, "jobs"); err == nil {
			_, err = bucket.Get(ctx, name)
		}
	}
	return err
}

func main() {
	err := act(os.Args[1], os.Args[2], os.Args[4], os.Args[5])
	if err != nil && os.Args[3] == "uncaught" {
		panic(err)
	}
	if err != nil {
		log.Fatal(fmt.Errorf("cannot process the order: %w", err))
	}
}
