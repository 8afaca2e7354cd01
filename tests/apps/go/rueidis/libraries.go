package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	. "apps/checks"

	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidisaside"
	"github.com/redis/rueidis/rueidislock"
)

func newLocker(option rueidis.ClientOption) rueidislock.Locker {
	return Must(rueidislock.NewLocker(rueidislock.LockerOption{ClientOption: option}))
}

// acquire returns a context that ends when the lock is lost, and a function that releases it.
func acquire(locker rueidislock.Locker, name string) (context.Context, context.CancelFunc) {
	held, release, err := locker.WithContext(ctx, name)
	OK(err)
	return held, release
}

// A waiter does not poll: only the invalidation of the lock's keys wakes it.
func lockExclusion(s setup) {
	var holders atomic.Int32
	Parallel(4, func(i int) {
		locker := newLocker([]rueidis.ClientOption{s.option, s.otherOption}[i%2])
		defer locker.Close()
		for range 5 {
			held, release := acquire(locker, s.key("lock"))
			Expect(holders.Add(1), 1)
			s.set(s.key("guarded"), "value")
			holders.Add(-1)
			OK(held.Err())
			release()
		}
	})
}

func lockLoss(s setup) {
	first, second := newLocker(s.option), newLocker(s.otherOption)
	defer first.Close()
	defer second.Close()
	held, release := acquire(first, s.key("lock"))
	defer release()
	_, _, err := second.TryWithContext(ctx, s.key("lock"))
	ExpectError(err, rueidislock.ErrNotLocked)
	OK(held.Err())
	_, releaseForced, err := second.ForceWithContext(ctx, s.key("lock"))
	OK(err)
	defer releaseForced()
	Receive(held.Done())
}

func cacheAside(s setup) {
	var clients []rueidisaside.CacheAsideClient
	for _, option := range []rueidis.ClientOption{s.option, s.otherOption} {
		client := Must(rueidisaside.NewClient(rueidisaside.ClientOption{ClientOption: option}))
		defer client.Close()
		clients = append(clients, client)
	}
	var loads atomic.Int32
	get := func(i int) string {
		return Must(clients[i%2].Get(ctx, time.Hour, s.key("row"), func(context.Context, string) (string, error) {
			// A slow load makes the other callers wait for an invalidation.
			time.Sleep(200 * time.Millisecond)
			return fmt.Sprint("load ", loads.Add(1)), nil
		}))
	}
	Parallel(20, func(i int) { Expect(get(i), "load 1") })
	OK(clients[1].Del(ctx, s.key("row")))
	Parallel(20, func(i int) { Eventually(func() string { return get(i) }, "load 2") })
	Expect(loads.Load(), 2)
}
