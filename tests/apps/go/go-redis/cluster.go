package main

import (
	"context"
	"sync"

	. "apps/checks"

	"github.com/redis/go-redis/v9"
)

func serve() {
	client := cluster()
	onMasters := func(list func(*redis.Client) ([]string, error)) (all []string) {
		var mutex sync.Mutex
		forEachMaster(client, func(_ context.Context, master *redis.Client) error {
			mutex.Lock()
			defer mutex.Unlock()
			keys, err := list(master)
			all = append(all, keys...)
			return err
		})
		return all
	}
	Serve(map[string]func([]string) any{
		"set": func(words []string) any { return Must(client.Set(ctx, words[0], words[1], 0).Result()) },
		"get": func(words []string) any { return Must(client.Get(ctx, words[0]).Result()) },
		"pipeline": func(keys []string) any {
			pipe := client.Pipeline()
			for _, key := range keys {
				pipe.Incr(ctx, key)
			}
			var values []int64
			for _, reply := range Must(pipe.Exec(ctx)) {
				values = append(values, reply.(*redis.IntCmd).Val())
			}
			return values
		},
		"count": func([]string) any { return Must(client.DBSize(ctx).Result()) },
		"keys": func([]string) any {
			return onMasters(func(master *redis.Client) ([]string, error) { return master.Keys(ctx, "*").Result() })
		},
		"scan": func([]string) any { return onMasters(scanMaster) },
		"flush": func([]string) any {
			return onMasters(func(master *redis.Client) ([]string, error) { return nil, master.FlushAll(ctx).Err() })
		},
		"subscribe": func(words []string) any { return listen(client.SSubscribe(ctx, words[0])) },
		"publish":   func(words []string) any { return Must(client.SPublish(ctx, words[0], words[1]).Result()) },
		"watch": func(words []string) any {
			return onMasters(func(master *redis.Client) ([]string, error) { return nil, listen(master.Subscribe(ctx, words[0])) })
		},
	})
}

func scanMaster(master *redis.Client) (keys []string, err error) {
	cursor := master.Scan(ctx, 0, "", 0).Iterator()
	for cursor.Next(ctx) {
		keys = append(keys, cursor.Val())
	}
	return keys, cursor.Err()
}

func listen(subscription *redis.PubSub) error {
	err := Err(subscription.ReceiveTimeout(ctx, Wait))
	go func() {
		for message := range subscription.Channel() {
			Hear(message.Payload)
		}
	}()
	return err
}
