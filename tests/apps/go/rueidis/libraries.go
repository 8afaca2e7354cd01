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

// See exceptions.toml: patience-of-rueidislock.
// By default rueidislock gives up on a write after 20 ms, which a replicated write may exceed on a busy machine.
var patient = rueidislock.LockerOption{TryNextAfter: time.Second, NoLoopTracking: true}

func newLocker(option rueidislock.LockerOption, client rueidis.ClientOption) rueidislock.Locker {
	option.ClientOption = client
	return Must(rueidislock.NewLocker(option))
}

// acquire returns a context that ends when the lock is lost, and a function that releases it.
func acquire(locker rueidislock.Locker, name string) (context.Context, context.CancelFunc) {
	// A deadline would also end the lock.
	waiting, giveUp := context.WithCancel(ctx)
	defer time.AfterFunc(Wait/2, giveUp).Stop()
	held, release, err := locker.WithContext(waiting, name)
	if err != nil {
		panic(fmt.Sprint("did not get the lock: ", err))
	}
	return held, release
}

// A waiter does not poll: only the invalidation of the lock's keys wakes it.
func lockExclusion(s setup, option rueidislock.LockerOption) {
	var holders atomic.Int32
	Parallel(4, func(i int) {
		locker := newLocker(option, []rueidis.ClientOption{s.option, s.otherOption}[i%2])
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

func lockLoss(s setup, option rueidislock.LockerOption) {
	first, second := newLocker(option, s.option), newLocker(option, s.otherOption)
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

type countingClient struct {
	rueidis.Client
	commands *atomic.Int32
}

func (c countingClient) Do(ctx context.Context, command rueidis.Completed) rueidis.RedisResult {
	c.commands.Add(1)
	return c.Client.Do(ctx, command)
}

// A holder renews its lock after each invalidation, so it never rests if it is told of its own writes.
func lockRenewal(s setup) {
	var commands atomic.Int32
	option := patient
	option.KeyValidity = 2 * time.Second
	option.ClientBuilder = func(option rueidis.ClientOption) (rueidis.Client, error) {
		client, err := rueidis.NewClient(option)
		return countingClient{client, &commands}, err
	}
	holder, rival := newLocker(option, s.option), newLocker(patient, s.otherOption)
	defer holder.Close()
	defer rival.Close()
	held, release := acquire(holder, s.key("lock"))
	defer release()
	time.Sleep(option.KeyValidity + option.KeyValidity/4)
	_, _, err := rival.TryWithContext(ctx, s.key("lock"))
	// This comes first, so that a failure tells a holder that has given up from two holders.
	OK(held.Err())
	ExpectError(err, rueidislock.ErrNotLocked)
	// It writes three keys once a second, and may have to send its scripts' text.
	if sent := commands.Load(); sent > 30 {
		panic(fmt.Sprintf("the holder sent %d commands", sent))
	}
}

func cacheAside(s setup) {
	var clients []rueidisaside.CacheAsideClient
	for _, option := range []rueidis.ClientOption{s.option, s.otherOption} {
		// rueidis dials all addresses and soon closes all but one, and any close makes it give up its loads.
		option.InitAddress = option.InitAddress[:1]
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
