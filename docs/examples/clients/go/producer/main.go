// Writes ten orders, and fails unless all of them are acknowledged.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	if err := produce(); err != nil {
		log.Fatal(err)
	}
	fmt.Println("delivered 10 orders")
}

func produce() error {
	// franz-go uses acks=all and idempotence by default.
	client, err := kgo.NewClient(kgo.SeedBrokers("127.0.0.1:9092"))
	if err != nil {
		return err
	}
	defer client.Close()

	var records []*kgo.Record
	for order := range 10 {
		records = append(records, &kgo.Record{
			Topic: "orders",
			Key:   fmt.Appendf(nil, "customer-%d", order%5),
			Value: fmt.Appendf(nil, "order %d from Go", order),
		})
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return client.ProduceSync(ctx, records...).FirstErr()
}
