module example.com/shop

go 1.26.0

require github.com/nats-io/nats.go v1.55.0
