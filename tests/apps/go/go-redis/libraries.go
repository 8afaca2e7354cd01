package main

import (
	"errors"
	"sync/atomic"
	"time"

	. "apps/checks"

	"github.com/go-redis/cache/v9"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

func newMutex(client redis.UniversalClient, name string, options ...redsync.Option) *redsync.Mutex {
	return redsync.New(goredis.NewPool(client)).NewMutex(name, options...)
}

func redsyncExclusion(s setup) {
	var holders atomic.Int32
	Parallel(6, func(i int) {
		client := []redis.UniversalClient{s.client, s.other}[i%2]
		mutex := newMutex(client, s.key("lock"))
		for range 3 {
			OK(mutex.Lock())
			Expect(holders.Add(1), 1)
			Expect(Must(mutex.Extend()), true)
			holders.Add(-1)
			Expect(Must(mutex.Unlock()), true)
		}
	})
}

func redsyncExpiry(s setup) {
	first, second := newMutex(s.client, s.key("lock"), redsync.WithExpiry(3*time.Second)), newMutex(s.other, s.key("lock"))
	OK(first.Lock())
	var taken *redsync.ErrTaken
	Expect(errors.As(second.TryLock(), &taken), true)
	Eventually(second.TryLock, nil)
	released, _ := first.Unlock()
	Expect(released, false)
	Expect(Must(second.Unlock()), true)
}

func twoLevelCache(s setup) {
	type page struct{ Title, Body string }
	newCache := func(client redis.UniversalClient) *cache.Cache {
		return cache.New(&cache.Options{Redis: client, LocalCache: cache.NewTinyLFU(1000, time.Minute)})
	}
	near, far, key, wanted := newCache(s.client), newCache(s.other), s.key("page"), page{"Home", Text(80_000)}
	var loads atomic.Int32
	for _, each := range []*cache.Cache{near, far} {
		Parallel(10, func(int) {
			var got page
			OK(each.Once(&cache.Item{Key: key, Value: &got, Do: func(*cache.Item) (any, error) {
				loads.Add(1)
				return wanted, nil
			}}))
			Expect(got, wanted)
		})
	}
	Expect(loads.Load(), 1)
	Expect(Must(s.other.TTL(ctx, key).Result()).Round(time.Minute), time.Hour)

	// Nothing invalidates a local cache, so it outlives the key.
	var got page
	OK(far.Delete(ctx, key))
	OK(near.Get(ctx, key, &got))
	Expect(got, wanted)
	ExpectError(near.GetSkippingLocalCache(ctx, key, &got), cache.ErrCacheMiss)
}
