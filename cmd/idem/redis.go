package main

import (
	"cmp"
	"context"
	"errors"
	"strconv"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

func (a *address) isRedis() bool { return a.scheme == "redis" || a.scheme == "rediss" }

// connectRedis connects to a server, a cluster or sentinels, as a store or as a broker.
func connectRedis(ctx context.Context, addr *address) (redis.UniversalClient, error) {
	options, err := redisOptions(addr)
	if err != nil {
		return nil, err
	}
	logging.Disable() // it repeats the errors that the calls return
	client := redis.NewUniversalClient(options)
	err = ping(ctx, addr, func(ctx context.Context) error { return client.Ping(ctx).Err() })
	if err != nil && !redis.IsPermissionError(err) { // a user needs no permission for PING
		return nil, errors.Join(err, client.Close())
	}
	return client, nil
}

func redisOptions(addr *address) (*redis.UniversalOptions, error) {
	tlsConfig, tlsErr := addr.takeTLS()
	cluster, clusterErr := addr.takeBool("cluster")
	options := &redis.UniversalOptions{
		Addrs:                 addr.hostPorts("6379"),
		Username:              addr.user,
		Password:              addr.password,
		AuthEmptyPassword:     true, // or a user without a password would act as the default user
		TLSConfig:             tlsConfig,
		IsClusterMode:         cluster,
		MasterName:            addr.take("master_name"),
		SentinelPassword:      addr.take("sentinel_password"),
		ContextTimeoutEnabled: true,
	}
	if options.MasterName != "" {
		options.Addrs = addr.hostPorts("26379")
	}
	if err := cmp.Or(tlsErr, clusterErr, addr.checkAllTaken()); err != nil {
		return nil, err
	}
	database, err := strconv.ParseUint(cmp.Or(addr.path, "0"), 10, 31)
	switch {
	case err != nil:
		return nil, exitErrorf(exitUsage, "the Redis database is %q, but must be a number", addr.path)
	case cluster && (database != 0 || options.MasterName != ""):
		return nil, exitErrorf(exitUsage, "a Redis cluster has only the database 0, and no master_name")
	case len(addr.hosts) > 1 && !cluster && options.MasterName == "":
		return nil, exitErrorf(exitUsage, "several Redis hosts need the parameter cluster=true or master_name")
	}
	options.DB = int(database)
	return options, nil
}
