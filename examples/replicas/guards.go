package main

import (
	"cmp"
	"context"
	"log"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/pgstore"
	"github.com/idem-go/idem/idemstore/redisstore"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/redis/go-redis/v9"
)

var guards = []string{"none", "memory", "Redis", "PostgreSQL"}

// newGuard returns the guard of a consumer process. Before the process ends it calls done.
func newGuard(ctx context.Context, name, consumer string, lease time.Duration) (guard idem.IdempotencyGuard, done func(), err error) {
	switch name {
	case "none":
		return nil, func() {}, nil
	case "memory":
		guard, err = idem.NewGenerational()
		return guard, func() {}, err
	}
	store, err := connect(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	shared, err := idemstore.NewGuard(store, consumer, idemstore.WithLease(cmp.Or(lease, 2*time.Second)), idemstore.FailClosed())
	return shared, func() {
		closing, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if err := shared.Close(closing); err != nil {
			log.Print(err)
		}
	}, err
}

func connect(ctx context.Context, name string) (idemstore.Store, error) {
	if name == "Redis" {
		options, err := redis.ParseURL(redisURL)
		if err != nil {
			return nil, err
		}
		options.ContextTimeoutEnabled = true
		store := redisstore.New(redis.NewClient(options))
		return store, store.Check(ctx)
	}
	pool, err := pgxpool.New(ctx, postgresURL)
	if err != nil {
		return nil, err
	}
	store := pgstore.New(pool)
	return store, store.Migrate(ctx)
}
