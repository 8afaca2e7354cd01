package main

import (
	"log"

	. "apps/checks"

	"github.com/redis/rueidis"
)

// masters returns the nodes that say they are masters, because rueidis lists replicas too.
func masters(client rueidis.Client) (found []rueidis.Client) {
	for _, node := range client.Nodes() {
		if role := Must(node.Do(ctx, node.B().Role().Build()).ToArray()); Must(role[0].ToString()) == "master" {
			found = append(found, node)
		}
	}
	return found
}

func serve() {
	client := Must(rueidis.NewClient(direct("CLUSTER_PORTS")))
	do := func(command rueidis.Completed) any { return Must(client.Do(ctx, command).ToAny()) }
	onMasters := func(list func(rueidis.Client) []string) (all []string) {
		for _, master := range masters(client) {
			all = append(all, list(master)...)
		}
		return all
	}
	listen := func(node rueidis.Client, subscribe rueidis.Completed) []string {
		go func() { log.Print(node.Receive(ctx, subscribe, func(it rueidis.PubSubMessage) { Hear(it.Message) })) }()
		return nil
	}
	b := client.B()
	Serve(map[string]func([]string) any{
		"set": func(words []string) any { return do(b.Set().Key(words[0]).Value(words[1]).Build()) },
		"get": func(words []string) any { return do(b.Get().Key(words[0]).Build()) },
		"pipeline": func(keys []string) any {
			var commands rueidis.Commands
			for _, key := range keys {
				commands = append(commands, b.Incr().Key(key).Build())
			}
			var values []int64
			for _, reply := range client.DoMulti(ctx, commands...) {
				values = append(values, Must(reply.AsInt64()))
			}
			return values
		},
		"count": func([]string) any {
			var count int64
			for _, master := range masters(client) {
				count += Must(master.Do(ctx, b.Dbsize().Build()).AsInt64())
			}
			return count
		},
		"keys": func([]string) any {
			return onMasters(func(master rueidis.Client) []string {
				return Must(master.Do(ctx, b.Keys().Pattern("*").Build()).AsStrSlice())
			})
		},
		"scan": func([]string) any { return onMasters(scanMaster) },
		"flush": func([]string) any {
			return onMasters(func(master rueidis.Client) []string {
				return []string{Must(master.Do(ctx, b.Flushall().Build()).ToString())}
			})
		},
		"subscribe": func(words []string) any { return listen(client, b.Ssubscribe().Channel(words[0]).Build()) },
		"publish":   func(words []string) any { return do(b.Spublish().Channel(words[0]).Message(words[1]).Build()) },
		"watch": func(words []string) any {
			return onMasters(func(master rueidis.Client) []string { return listen(master, b.Subscribe().Channel(words[0]).Build()) })
		},
	})
}

func scanMaster(master rueidis.Client) (keys []string) {
	for cursor := uint64(0); ; {
		page := Must(master.Do(ctx, master.B().Scan().Cursor(cursor).Build()).AsScanEntry())
		if keys, cursor = append(keys, page.Elements...), page.Cursor; cursor == 0 {
			return keys
		}
	}
}
