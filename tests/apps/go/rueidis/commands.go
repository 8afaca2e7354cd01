package main

import (
	"context"
	"strconv"
	"time"

	. "apps/checks"

	"github.com/redis/rueidis"
)

func autoPipelining(s setup) {
	// The goroutines share a connection, so each reply must find its caller.
	Parallel(200, func(i int) {
		for round := range int64(5) {
			Expect(Must(s.client.Do(ctx, s.client.B().Incrby().Key(s.key(i)).Increment(int64(i)).Build()).AsInt64()),
				(round+1)*int64(i))
			Expect(Must(s.client.Do(ctx, s.client.B().Get().Key(s.key(i)).Build()).AsInt64()), (round+1)*int64(i))
		}
	})
}

func transaction(s setup) {
	key := s.key("watched")
	replace := func(meanwhile func()) error {
		return s.client.Dedicated(func(c rueidis.DedicatedClient) error {
			OK(c.Do(ctx, c.B().Watch().Key(key).Build()).Error())
			meanwhile()
			return c.DoMulti(ctx, c.B().Multi().Build(), c.B().Set().Key(key).Value("mine").Build(), c.B().Exec().Build())[2].Error()
		})
	}
	ExpectError(replace(func() { s.set(key, "theirs") }), rueidis.Nil)
	OK(replace(func() {}))
	Expect(Must(s.other.Do(ctx, s.other.B().Get().Key(key).Build()).ToString()), "mine")
}

func script(s setup) {
	// The comment makes the script new to the store, so Exec must recognize NOSCRIPT and send the text.
	add := rueidis.NewLuaScript("return redis.call('INCRBY', KEYS[1], ARGV[1]) -- " + s.prefix)
	Expect(Must(add.Exec(ctx, s.client, []string{s.key("first")}, []string{"2"}).AsInt64()), 2)
	var calls []rueidis.LuaExec
	for i := range 20 {
		calls = append(calls, rueidis.LuaExec{Keys: []string{s.key(i)}, Args: []string{strconv.Itoa(i)}})
	}
	for i, result := range add.ExecMulti(ctx, s.other, calls...) {
		Expect(Must(result.AsInt64()), int64(i))
	}
}

func channels(s setup) {
	channel, messages, subscribed := s.key("news"), make(chan string, 1), make(chan bool, 1)
	listening, stop := context.WithCancel(ctx)
	defer stop()
	listening = rueidis.WithOnSubscriptionHook(listening, func(rueidis.PubSubSubscription) { subscribed <- true })
	go s.client.Receive(listening, s.client.B().Subscribe().Channel(channel).Build(), func(message rueidis.PubSubMessage) {
		messages <- message.Message
	})
	Receive(subscribed)
	for i := range 10 {
		OK(s.other.Do(ctx, s.other.B().Publish().Channel(channel).Message(strconv.Itoa(i)).Build()).Error())
		// Commands share their connection with the subscription.
		Expect(Must(s.client.Do(ctx, s.client.B().Incr().Key(channel).Build()).AsInt64()), int64(i+1))
		Expect(Receive(messages), strconv.Itoa(i))
	}
}

// A reading is a value, which is empty for a missing key, and whether it came from the client's own cache.
type reading struct {
	value string
	isHit bool
}

func readingOf(message rueidis.RedisMessage) reading {
	if message.IsNil() {
		return reading{"", message.IsCacheHit()}
	}
	return reading{Must(message.ToString()), message.IsCacheHit()}
}

// cachedGet caches for so long that only an invalidation can bring a new value.
func cachedGet(client rueidis.Client, key string) reading {
	message, err := client.DoCache(ctx, client.B().Get().Key(key).Cache(), time.Hour).ToMessage()
	if !rueidis.IsRedisNil(err) {
		OK(err)
	}
	return readingOf(message)
}

func awaitCached(client rueidis.Client, key, value string) {
	Eventually(func() reading { return cachedGet(client, key) }, reading{value, true})
}

func cachedString(s setup) {
	key := s.key("string")
	Expect(cachedGet(s.client, key), reading{"", false})
	Expect(cachedGet(s.client, key), reading{"", true})
	for _, value := range []string{"created", "changed"} {
		s.set(key, value)
		awaitCached(s.client, key, value)
	}
	OK(s.other.Do(ctx, s.other.B().Del().Key(key).Build()).Error())
	awaitCached(s.client, key, "")
	OK(s.client.Do(ctx, s.client.B().Set().Key(key).Value("own").Build()).Error())
	awaitCached(s.client, key, "own")
}

func cachedHash(s setup) {
	key := s.key("hash")
	for _, value := range []string{"old", "new"} {
		OK(s.other.Do(ctx, s.other.B().Hset().Key(key).FieldValue().FieldValue("field", value).Build()).Error())
		Eventually(func() reading {
			result := s.client.DoCache(ctx, s.client.B().Hgetall().Key(key).Cache(), time.Hour)
			return reading{Must(result.AsStrMap())["field"], result.IsCacheHit()}
		}, reading{value, true})
	}
}

func cachedExpiry(s setup) {
	key := s.key("brief")
	OK(s.other.Do(ctx, s.other.B().Set().Key(key).Value("value").Ex(time.Minute).Build()).Error())
	ttl := s.client.DoCache(ctx, s.client.B().Get().Key(key).Cache(), time.Hour).CacheTTL()
	Expect(ttl > 30 && ttl <= 60, true)
	OK(s.other.Do(ctx, s.other.B().Pexpire().Key(key).Milliseconds(100).Build()).Error())
	awaitCached(s.client, key, "")
}

func cachedKeys(s setup) {
	keys, values, wanted := []string{}, map[string]string{}, map[string]reading{}
	for i := range 100 {
		keys = append(keys, s.key(i))
		values[s.key(i)], wanted[s.key(i)] = strconv.Itoa(i), reading{strconv.Itoa(i), true}
	}
	read := func() map[string]reading {
		readings := map[string]reading{}
		for key, message := range Must(rueidis.MGetCache(s.client, ctx, time.Hour, keys)) {
			readings[key] = readingOf(message)
		}
		return readings
	}
	for _, err := range rueidis.MSet(s.other, ctx, values) {
		OK(err)
	}
	Eventually(read, wanted)
	for key, err := range rueidis.MDel(s.other, ctx, keys[:50]) {
		OK(err)
		wanted[key] = reading{"", true}
	}
	Eventually(read, wanted)
}

// racingWrites looks for an invalidation that overtakes the reply that it is about, which leaves a stale value for good.
func racingWrites(s setup) {
	Parallel(10, func(i int) {
		key := s.key(i)
		for round := range 20 {
			value := strconv.Itoa(round)
			s.set(key, "passing")
			Parallel(2, func(role int) {
				if role == 0 {
					s.set(key, value)
				} else {
					cachedGet(s.client, key)
				}
			})
			awaitCached(s.client, key, value)
		}
	})
}

func broadcast(s setup) {
	invalidated := make(chan string, 100)
	s.option.ClientTrackingOptions = []string{"PREFIX", s.key("in:"), "BCAST"}
	s.option.OnInvalidations = func(keys []rueidis.RedisMessage) {
		for _, key := range keys {
			invalidated <- Must(key.ToString())
		}
	}
	client := Must(rueidis.NewClient(s.option))
	defer client.Close()
	// The tag keeps these keys on the node to which a cluster client has connected.
	read, unread, outside := s.key("in:{tag}read"), s.key("in:{tag}unread"), s.key("out:{tag}")
	awaitCached(client, read, "")
	s.set(outside, "value")
	s.set(unread, "value")
	Expect(Receive(invalidated), unread)
	s.set(read, "value")
	awaitCached(client, read, "value")
}

func flush(s setup) {
	s.set(s.key("key"), "value")
	awaitCached(s.client, s.key("key"), "value")
	for _, node := range masters(s.other) {
		OK(node.Do(ctx, node.B().Flushall().Build()).Error())
	}
	awaitCached(s.client, s.key("key"), "")
}
