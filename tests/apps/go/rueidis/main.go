// rueidis, rueidislock and rueidisaside: with a node's address, through Sentinel, and with a cluster's addresses.
package main

import (
	"context"
	"fmt"

	. "apps/checks"

	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
)

var ctx = context.Background()

// A setup is what one check works with.
type setup struct {
	option, otherOption rueidis.ClientOption
	// The other client uses another node, unless it is a cluster client, which chooses by itself.
	client, other rueidis.Client
	// The topologies may share a store, so each check has names of its own.
	prefix string
}

func (s setup) key(name any) string {
	return fmt.Sprint(s.prefix, ":", name)
}

// set writes through the other client.
func (s setup) set(key, value string) {
	OK(s.other.Do(ctx, s.other.B().Set().Key(key).Value(value).Build()).Error())
}

// direct leaves it to rueidis to find out whether the ports are those of a cluster.
func direct(variable string) rueidis.ClientOption {
	return rueidis.ClientOption{InitAddress: Addresses(variable)}
}

func main() {
	Main(map[string]func(){"check": check, "serve": serve})
}

func check() {
	sentinel := rueidis.ClientOption{
		InitAddress: Addresses("SENTINEL_PORTS"),
		Sentinel:    rueidis.SentinelOption{MasterSet: MasterName},
	}
	checkTopology(rueidis.ClientModeStandalone, direct("PORT"), direct("OTHER_PORT"))
	checkTopology(rueidis.ClientModeSentinel, sentinel, direct("OTHER_PORT"))
	checkTopology(rueidis.ClientModeCluster, direct("CLUSTER_PORTS"), direct("CLUSTER_PORTS"))
}

func checkTopology(mode rueidis.ClientMode, option, otherOption rueidis.ClientOption) {
	run := func(name string, body func(setup)) {
		Check(fmt.Sprint(mode, ", ", name), func() {
			client, other := Must(rueidis.NewClient(option)), Must(rueidis.NewClient(otherOption))
			defer client.Close()
			defer other.Close()
			body(setup{option, otherOption, client, other, fmt.Sprint(mode, ":", name)})
		})
	}
	run("topology", func(s setup) { Expect(s.client.Mode(), mode) })
	run("auto-pipelining", autoPipelining)
	run("transaction", transaction)
	run("script", script)
	run("channels", channels)
	run("cached string", cachedString)
	run("cached hash", cachedHash)
	run("cached expiry", cachedExpiry)
	run("cached keys", cachedKeys)
	run("racing writes", racingWrites)
	run("broadcast", broadcast)
	run("flush", flush)
	run("lock exclusion", func(s setup) { lockExclusion(s, rueidislock.LockerOption{}) })
	run("lock loss", func(s setup) { lockLoss(s, rueidislock.LockerOption{}) })
	run("patient lock exclusion", func(s setup) { lockExclusion(s, patient) })
	run("patient lock loss", func(s setup) { lockLoss(s, patient) })
	run("lock renewal", lockRenewal)
	run("cache-aside", cacheAside)
}
