package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

func (a *address) isRedis() bool { return brokers[a.scheme] == redisStreams }

// connectRedisStore follows a node to its cluster, since the node has only some of the claims.
func connectRedisStore(ctx context.Context, addr *address) (redis.UniversalClient, error) {
	return followRedis(ctx, addr, func(*redis.Client) bool { return true })
}

// connectRedisBroker follows a node to its cluster only if the node lacks one of the streams. Behind a
// tunnel, the cluster's own addresses may be out of reach.
func connectRedisBroker(ctx context.Context, addr *address, streams ...string) (redis.UniversalClient, error) {
	return followRedis(ctx, addr, func(node *redis.Client) bool {
		return slices.ContainsFunc(streams, func(stream string) bool {
			err := node.XRange(ctx, stream, "+", "-").Err() // an empty range
			return redis.HasErrorPrefix(err, "MOVED") || redis.HasErrorPrefix(err, "ASK")
		})
	})
}

// followRedis is connectRedis for an address that may be a cluster's node or a sentinel without saying so.
func followRedis(ctx context.Context, addr *address, needsCluster func(node *redis.Client) bool) (redis.UniversalClient, error) {
	asCluster := *addr
	asCluster.params = maps.Clone(addr.params)
	asCluster.params.Set("cluster", "true")

	client, err := connectRedis(ctx, addr)
	node, ok := client.(*redis.Client)
	if !ok {
		return client, err
	}
	hello := redis.NewMapStringInterfaceCmd(ctx, "hello") // unlike INFO it needs no permission
	if node.Process(ctx, hello) != nil {
		return node, nil
	}
	switch mode := hello.Val()["mode"]; {
	case mode == "sentinel":
		_ = node.Close()
		return nil, fmt.Errorf("%s is a Redis Sentinel, so its address needs the parameter master_name", node.Options().Addr)
	case mode == "cluster" && needsCluster(node):
		_ = node.Close()
		return connectRedis(ctx, &asCluster)
	}
	return node, nil
}

// connectRedis connects to a server, a cluster or sentinels, as a store or as a broker.
func connectRedis(ctx context.Context, addr *address) (redis.UniversalClient, error) {
	logging.Disable() // it repeats the errors that the calls return
	tlsConfig, err := addr.takeTLS()
	if err != nil {
		return nil, err
	}
	client, err := newRedisClient(addr, tlsConfig)
	if err != nil {
		return nil, exitError{err, exitUsage}
	}
	err = ping(ctx, addr, func(ctx context.Context) error { return client.Ping(ctx).Err() })
	if err != nil && !redis.IsPermissionError(err) { // a user needs no permission for PING
		return nil, errors.Join(err, client.Close())
	}
	return client, nil
}

func newRedisClient(addr *address, tlsConfig *tls.Config) (redis.UniversalClient, error) {
	cluster, err := addr.takeBool("cluster")
	sentinels := addr.params.Has("master_name")
	switch {
	case err != nil:
		return nil, err
	case cluster && (sentinels || cmp.Or(addr.path, "0") != "0"):
		return nil, errors.New("a Redis cluster has only the database 0, and no master_name")
	case len(addr.hosts) > 1 && !cluster && !sentinels:
		return nil, errors.New("several Redis hosts need the parameter cluster=true or master_name")
	case sentinels:
		return newSentinelClient(addr, tlsConfig)
	}
	text := redisURL(addr, "6379")
	single, singleErr := redis.ParseURL(text)
	if singleErr == nil && !cluster {
		single.TLSConfig = withSkipVerify(tlsConfig, single.TLSConfig)
		return redis.NewClient(single), nil
	}
	nodes, err := redis.ParseClusterURL(text) // some parameters, such as addr, are those of a cluster
	if err != nil || cmp.Or(addr.path, "0") != "0" {
		return nil, cmp.Or(singleErr, err)
	}
	nodes.TLSConfig = withSkipVerify(tlsConfig, nodes.TLSConfig)
	return redis.NewClusterClient(nodes), nil
}

// newSentinelClient logs in to the master as the URL's user, unless the parameters name another. Then
// the URL is read as go-redis reads it, and its user is the sentinels'.
func newSentinelClient(addr *address, tlsConfig *tls.Config) (redis.UniversalClient, error) {
	sentinelPassword := addr.take("sentinel_password")
	options, err := redis.ParseFailoverURL(redisURL(addr, "26379"))
	if err != nil {
		return nil, err
	}
	if options.Username == "" && options.Password == "" {
		options.Username, options.Password, options.SentinelUsername, options.SentinelPassword = addr.user, addr.password, "", ""
	}
	options.SentinelPassword = cmp.Or(sentinelPassword, options.SentinelPassword)
	options.TLSConfig = withSkipVerify(tlsConfig, options.TLSConfig)
	return redis.NewFailoverClient(options), nil
}

// redisURL returns the address as go-redis writes it.
func redisURL(addr *address, defaultPort string) string {
	u := url.URL{Scheme: addr.scheme, User: addr.userinfo(), Path: "/" + addr.path}
	if hosts := addr.hostPorts(defaultPort); len(hosts) > 0 {
		u.Host, addr.params["addr"] = hosts[0], append(addr.params["addr"], hosts[1:]...)
	}
	addr.params.Set("auth_empty_password", "true") // or a user without a password would act as the default user
	addr.params.Set("context_timeout_enabled", "true")
	u.RawQuery = addr.query()
	return u.String()
}

// withSkipVerify gives ours what go-redis has read. Its own config would verify each node under the
// name of the first.
func withSkipVerify(ours, parsed *tls.Config) *tls.Config {
	if parsed != nil {
		ours.InsecureSkipVerify = parsed.InsecureSkipVerify
	}
	return ours
}
