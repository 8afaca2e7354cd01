package main

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	. "apps/checks"

	"github.com/redis/go-redis/v9"
)

func types(s setup) {
	text := Text(1_200_000)
	OK(s.client.Set(ctx, s.key("text"), text, time.Hour).Err())
	Expect(Must(s.other.Get(ctx, s.key("text")).Result()), text)
	Expect(Must(s.other.TTL(ctx, s.key("text")).Result()).Round(time.Minute), time.Hour)
	ExpectError(s.client.Get(ctx, s.key("missing")).Err(), redis.Nil)

	type user struct {
		Name string `redis:"name"`
		Age  int    `redis:"age"`
	}
	var found user
	OK(s.client.HSet(ctx, s.key("hash"), user{"Ada", 36}).Err())
	OK(s.other.HGetAll(ctx, s.key("hash")).Scan(&found))
	Expect(found, user{"Ada", 36})

	scores := []redis.Z{{Score: 0.1, Member: "a"}, {Score: 1e18, Member: "b"}, {Score: math.Inf(1), Member: "c"}}
	OK(s.client.ZAdd(ctx, s.key("scores"), scores...).Err())
	Expect(Must(s.other.ZRangeWithScores(ctx, s.key("scores"), 0, -1).Result()), scores)
	Expect(Must(s.other.ZPopMin(ctx, s.key("scores")).Result()), scores[:1])

	OK(s.client.SAdd(ctx, s.related("odd"), 1, 3, 5).Err())
	OK(s.client.SAdd(ctx, s.related("prime"), 2, 3).Err())
	Expect(Must(s.other.SInter(ctx, s.related("odd"), s.related("prime")).Result()), []string{"3"})
}

func pipeline(s setup) {
	pipe := s.client.Pipeline()
	var reads []*redis.StringCmd
	for i := range 500 {
		pipe.Set(ctx, s.key(i), i, 0)
		reads = append(reads, pipe.Get(ctx, s.key(i)))
	}
	wrongType, last := pipe.LPush(ctx, s.key(0), "item"), pipe.Incr(ctx, s.key(499))
	Expect(redis.HasErrorPrefix(Err(pipe.Exec(ctx)), "WRONGTYPE"), true)
	Expect(redis.HasErrorPrefix(wrongType.Err(), "WRONGTYPE"), true)
	Expect(Must(last.Result()), 500)
	for i, read := range reads {
		Expect(Must(read.Int()), i)
	}
}

func transaction(s setup) {
	Parallel(20, func(i int) {
		pipe := []redis.UniversalClient{s.client, s.other}[i%2].TxPipeline()
		debit, credit := pipe.DecrBy(ctx, s.related("from"), 5), pipe.IncrBy(ctx, s.related("to"), 5)
		Must(pipe.Exec(ctx))
		Expect(debit.Val(), -credit.Val())
	})
	Expect(Must(s.client.MGet(ctx, s.related("from"), s.related("to")).Result()), []any{"-100", "100"})
}

func watch(s setup) {
	key := s.key("counter")
	increment := func(client redis.UniversalClient, meanwhile func()) error {
		return client.Watch(ctx, func(tx *redis.Tx) error {
			count := Must(tx.Get(ctx, key).Int())
			meanwhile()
			return Err(tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Set(ctx, key, count+1, 0).Err() }))
		}, key)
	}
	OK(s.client.Set(ctx, key, 0, 0).Err())
	ExpectError(increment(s.client, func() { OK(s.other.Set(ctx, key, 100, 0).Err()) }), redis.TxFailedErr)
	Parallel(10, func(i int) {
		client := []redis.UniversalClient{s.client, s.other}[i%2]
		Eventually(func() error { return increment(client, func() {}) }, nil)
	})
	Expect(Must(s.client.Get(ctx, key).Int()), 110)
}

func scripts(s setup) {
	// The comment makes the script new to the store, so Run must recognize NOSCRIPT and send the text.
	script := redis.NewScript("return {redis.call('INCRBY', KEYS[1], ARGV[1]), ARGV[1]} -- " + s.prefix)
	keys := []string{s.key("counter")}
	Expect(Must(script.Exists(ctx, s.client).Result()), []bool{false})
	Expect(Must(script.Run(ctx, s.client, keys, 2).Slice()), []any{int64(2), "2"})
	Expect(Must(script.Load(ctx, s.client).Result()), script.Hash())
	Expect(Must(script.Exists(ctx, s.other).Result()), []bool{true})
	Expect(Must(script.EvalSha(ctx, s.other, keys, 3).Slice()), []any{int64(5), "3"})
	Expect(Must(redis.NewScript("return redis.call('GET', KEYS[1])").RunRO(ctx, s.client, keys).Int()), 5)
	ExpectError(s.client.Eval(ctx, "return false", keys).Err(), redis.Nil)
	Expect(fmt.Sprint(s.client.Eval(ctx, "return redis.error_reply('LIMIT reached')", keys).Err()), "LIMIT reached")
}

// forEachMaster runs the body at once for all nodes that a client must ask separately.
func forEachMaster(client redis.UniversalClient, body func(context.Context, *redis.Client) error) {
	if cluster, ok := client.(*redis.ClusterClient); ok {
		OK(cluster.ForEachMaster(ctx, body))
	} else {
		OK(body(ctx, client.(*redis.Client)))
	}
}

func functions(s setup) {
	const code = "#!lua name=counters\nredis.register_function('bump', function(keys) return redis.call('INCR', keys[1]) end)"
	forEachMaster(s.client, func(ctx context.Context, node *redis.Client) error {
		return node.FunctionLoadReplace(ctx, code).Err()
	})
	Expect(Must(s.other.FCall(ctx, "bump", []string{s.key("counter")}).Int()), 1)
	library := Must(s.client.FunctionList(ctx, redis.FunctionListQuery{LibraryNamePattern: "counters", WithCode: true}).First())
	Expect([]string{library.Functions[0].Name, library.Code}, []string{"bump", code})
}

func channels(s setup) {
	expectMessages := func(channel string, subscription *redis.PubSub, publish func(context.Context, string, any) *redis.IntCmd) {
		defer subscription.Close()
		Expect(Must(subscription.ReceiveTimeout(ctx, Wait)).(*redis.Subscription).Count, 1)
		OK(subscription.Ping(ctx, "alive"))
		Expect(Must(subscription.ReceiveTimeout(ctx, Wait)).(*redis.Pong).Payload, "alive")
		for i := range 20 {
			OK(publish(ctx, channel, i).Err())
			message := Receive(subscription.Channel())
			Expect([]string{message.Channel, message.Payload}, []string{channel, strconv.Itoa(i)})
		}
	}
	// Each has its own channel, because in a cluster an earlier message may still be on its way to another node.
	expectMessages(s.key("news"), s.client.Subscribe(ctx, s.key("news")), s.other.Publish)
	expectMessages(s.key("sport.chess"), s.client.PSubscribe(ctx, s.key("sport.*")), s.other.Publish)
	expectMessages(s.key("weather"), s.client.SSubscribe(ctx, s.key("weather")), s.other.SPublish)
}

func blockingPop(s setup) {
	first, second := s.related("first"), s.related("second")
	Parallel(2, func(i int) {
		if i == 0 {
			Expect(Must(s.client.BLPop(ctx, Wait, first, second).Result()), []string{second, "job"})
		} else {
			// This pop times out, by when the other one is waiting.
			ExpectError(s.other.BLPop(ctx, time.Second, first).Err(), redis.Nil)
			OK(s.other.RPush(ctx, second, "job").Err())
		}
	})
}

func streams(s setup) {
	stream := s.key("events")
	read := func(consumer string, block time.Duration) *redis.XStreamSliceCmd {
		return s.client.XReadGroup(ctx, &redis.XReadGroupArgs{
			Group: "workers", Consumer: consumer, Streams: []string{stream, ">"}, Block: block,
		})
	}
	OK(s.client.XGroupCreateMkStream(ctx, stream, "workers", "$").Err())
	ExpectError(read("early", 10*time.Millisecond).Err(), redis.Nil)
	var added []redis.XMessage
	for i := range 3 {
		values := map[string]any{"number": strconv.Itoa(i)}
		id := Must(s.other.XAdd(ctx, &redis.XAddArgs{Stream: stream, Values: values}).Result())
		added = append(added, redis.XMessage{ID: id, Values: values})
	}
	Expect(Must(read("crashed", Wait).Result())[0].Messages, added)
	Expect(Must(s.client.XAck(ctx, stream, "workers", added[0].ID).Result()), 1)
	Expect(Must(s.other.XPending(ctx, stream, "workers").Result()).Consumers, map[string]int64{"crashed": 2})
	claimed, _, err := s.other.XAutoClaim(ctx, &redis.XAutoClaimArgs{
		Stream: stream, Group: "workers", Consumer: "heir", Start: "0",
	}).Result()
	Expect(Must(claimed, err), added[1:])

	// go-redis refuses these replies if they have a field that it does not know.
	Expect(Must(s.client.XInfoStream(ctx, stream).Result()).LastEntry, added[2])
	Expect(Must(s.client.XInfoStreamFull(ctx, stream, 10).Result()).Groups[0].PelCount, 2)
	Expect(Must(s.client.XInfoGroups(ctx, stream).Result()), []redis.XInfoGroup{
		{Name: "workers", Consumers: 3, Pending: 2, LastDeliveredID: added[2].ID, EntriesRead: 3},
	})
	pending := map[string]int64{}
	for _, consumer := range Must(s.client.XInfoConsumers(ctx, stream, "workers").Result()) {
		pending[consumer.Name] = consumer.Pending
	}
	Expect(pending, map[string]int64{"early": 0, "crashed": 0, "heir": 2})
}

func scan(s setup) {
	const hash = "scanned hash"
	wanted, pipe := map[string]bool{}, s.client.Pipeline()
	for i := range 300 {
		wanted[s.key(i)] = true
		pipe.Set(ctx, s.key(i), "", 0)
		pipe.HSet(ctx, s.key(hash), s.key(i), s.key(i))
	}
	Must(pipe.Exec(ctx))

	var mutex sync.Mutex
	found := map[string]bool{}
	collect := func(page *redis.ScanCmd) error {
		mutex.Lock()
		defer mutex.Unlock()
		names := page.Iterator()
		for names.Next(ctx) {
			found[names.Val()] = true
		}
		return names.Err()
	}
	forEachMaster(s.other, func(ctx context.Context, node *redis.Client) error {
		return collect(node.ScanType(ctx, 0, s.key("*"), 50, "string"))
	})
	Expect(slices.Sorted(maps.Keys(found)), slices.Sorted(maps.Keys(wanted)))
	clear(found)
	OK(collect(s.other.HScan(ctx, s.key(hash), 0, "", 50)))
	Expect(found, wanted)
}

// introspection uses the replies about the server that go-redis parses into structures.
func introspection(s setup) {
	get := Must(s.client.Command(ctx).Result())["get"]
	Expect([]any{get.ReadOnly, get.Arity, get.FirstKeyPos}, []any{true, int8(2), int8(1)})
	Expect(time.Since(Must(s.client.Time(ctx).Result())).Abs() < Wait, true)
	Expect(Must(s.client.ClientInfo(ctx).Result()).Resp, 3)
	Expect(strings.Count(Must(s.client.InfoMap(ctx).Result())["Server"]["redis_version"], "."), 2)
	OK(s.client.SlowLogGet(ctx, 10).Err())
	if cluster, ok := s.client.(*redis.ClusterClient); ok {
		var slots int64
		for _, shard := range Must(cluster.ClusterShards(ctx).Result()) {
			for _, span := range shard.Slots {
				slots += span.End - span.Start + 1
			}
		}
		Expect(slots, 16384)
	}
}
