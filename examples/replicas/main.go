// Replicas shows how often customers are charged twice when three consumer processes share a
// RabbitMQ queue: without a guard, with one in each process's memory, and with one that all
// of them share through Redis or PostgreSQL.
//
//	go run ./examples/replicas
//
// It needs these servers: scripts/services up finds or starts them.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"
)

var (
	amqpURL     = cmp.Or(os.Getenv("IDEM_AMQP_URL"), "amqp://guest:guest@127.0.0.1:5672/")
	redisURL    = cmp.Or(os.Getenv("IDEM_REDIS_URL"), "redis://127.0.0.1:6379/0")
	postgresURL = cmp.Or(os.Getenv("IDEM_POSTGRES_DSN"), "postgres://postgres:postgres@127.0.0.1:5432/test?sslmode=disable")
)

const story = `%d orders come through a RabbitMQ queue to three consumer processes. To charge a customer
takes %v. The shop sends every %dth order twice, the connections of all consumers are cut
%d times, and %d times a process is killed with -9 and started again.

`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if len(os.Args) == 5 && os.Args[1] == "worker" {
		var s scenario
		_, err := fmt.Sscan(os.Args[4], &s.charging, &s.lease, &s.kills)
		if err == nil {
			err = work(ctx, os.Args[2], os.Args[3], s)
		}
		if err != nil {
			log.Fatal(err)
		}
		return
	}
	fmt.Printf(story, faulty.orders, faulty.charging, faulty.copyEvery, faulty.cuts, faulty.kills)
	var results []*result
	for _, guard := range guards {
		r, err := sell(ctx, guard, faulty)
		if err != nil {
			log.Fatal(err)
		}
		results = append(results, r)
	}
	report(results)
}

func report(results []*result) {
	line := func(name string, value func(*result) string) {
		fmt.Printf("%-46s", name)
		for _, r := range results {
			fmt.Printf("%12s", value(r))
		}
		fmt.Println()
	}
	line("the guard", func(r *result) string { return r.guard })
	line("customers who were charged twice", func(r *result) string { return fmt.Sprint(r.twice) })
	line("  by a process that was killed within 200 ms", func(r *result) string { return fmt.Sprint(r.killed) })
	line("customers who were never charged", func(r *result) string { return fmt.Sprint(r.never) })
	line("time", func(r *result) string { return r.took.Round(100 * time.Millisecond).String() })
	line("processor time for each order", func(r *result) string { return (r.cpu / time.Duration(r.orders)).Round(time.Microsecond).String() })
}
