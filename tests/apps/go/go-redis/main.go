// go-redis with its plain, failover and cluster clients, and redsync and go-redis/cache on top of each.
package main

import (
	"context"
	"fmt"
	"time"

	. "apps/checks"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

// A setup is what one check works with.
type setup struct {
	client redis.UniversalClient
	// This client uses another node, unless it is a cluster client, which chooses by itself.
	other redis.UniversalClient
	// The topologies may share a store, so each check has names of its own.
	prefix string
}

// key returns a name in any hash slot.
func (s setup) key(name any) string {
	return fmt.Sprint(s.prefix, ":", name)
}

// related returns a name that one command or transaction may use together with other such names.
func (s setup) related(name string) string {
	if _, isCluster := s.client.(*redis.ClusterClient); isCluster {
		return "{" + s.prefix + "}:" + name
	}
	return s.key(name)
}

func plain() redis.UniversalClient {
	return redis.NewClient(&redis.Options{Addr: Address("PORT")})
}

func otherNode() redis.UniversalClient {
	return redis.NewClient(&redis.Options{Addr: Address("OTHER_PORT")})
}

func failover() redis.UniversalClient {
	return redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:    MasterName,
		SentinelAddrs: Addresses("SENTINEL_PORTS"),
	})
}

func cluster() redis.UniversalClient {
	return redis.NewClusterClient(&redis.ClusterOptions{Addrs: Addresses("CLUSTER_PORTS")})
}

func main() {
	Main(map[string]func(){"check": check, "serve": serve})
}

func check() {
	checkTopology("plain", plain, otherNode)
	checkTopology("failover", failover, otherNode)
	checkTopology("cluster", cluster, cluster)
	Check("plain, client-side cache", clientSideCache)
	Check("failover, reads from replicas", func() {
		readFromReplicas("failover:replicas", redis.NewFailoverClusterClient(&redis.FailoverOptions{
			MasterName:    MasterName,
			SentinelAddrs: Addresses("SENTINEL_PORTS"),
			RouteRandomly: true,
		}))
	})
	Check("cluster, reads from replicas", func() {
		readFromReplicas("cluster:replicas", redis.NewClusterClient(&redis.ClusterOptions{
			Addrs:         Addresses("CLUSTER_PORTS"),
			RouteRandomly: true,
		}))
	})
}

func checkTopology(topology string, connect, connectOther func() redis.UniversalClient) {
	run := func(name string, body func(setup)) {
		Check(topology+", "+name, func() {
			s := setup{connect(), connectOther(), topology + ":" + name}
			defer s.client.Close()
			defer s.other.Close()
			body(s)
		})
	}
	run("types", types)
	run("pipeline", pipeline)
	run("transaction", transaction)
	run("watch", watch)
	run("scripts", scripts)
	run("functions", functions)
	run("channels", channels)
	run("blocking pop", blockingPop)
	run("streams", streams)
	run("scan", scan)
	run("introspection", introspection)
	run("redsync exclusion", redsyncExclusion)
	run("redsync expiry", redsyncExpiry)
	run("cache", twoLevelCache)
}

func clientSideCache() {
	const key = "plain:client-side cache"
	client := redis.NewClient(&redis.Options{Addr: Address("PORT"), ClientSideCacheConfig: &redis.ClientSideCacheConfig{}})
	other := otherNode()
	defer client.Close()
	defer other.Close()
	read := func() string { return Must(client.Get(ctx, key).Result()) }
	for _, value := range []string{"old", "new"} {
		OK(other.Set(ctx, key, value, time.Hour).Err())
		Eventually(read, value)
		hits := client.CSCStats().Hits
		Eventually(func() bool { return read() == value && client.CSCStats().Hits > hits }, true)
	}
}

func readFromReplicas(key string, client *redis.ClusterClient) {
	defer client.Close()
	OK(client.Set(ctx, key, "value", 0).Err())
	OK(client.ForEachShard(ctx, func(ctx context.Context, node *redis.Client) error { return node.Ping(ctx).Err() }))
	// A replica may lag, and each read goes to a random node.
	for range 20 {
		Eventually(func() string { return client.Get(ctx, key).Val() }, "value")
	}
}
