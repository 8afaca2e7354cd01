// Every method of gomemcache, with one server and with all nodes as a pool.
package main

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	. "apps/checks"

	"github.com/bradfitz/gomemcache/memcache"
)

func main() {
	Main(map[string]func(){"check": check})
}

func check() {
	for _, variable := range []string{"PORT", "PORTS"} {
		servers := map[string]string{"PORT": "one server", "PORTS": "pool"}[variable]
		run := func(name string, body func(*memcache.Client)) {
			Check(servers+", "+name, func() {
				client := memcache.New(Addresses(variable)...)
				OK(client.Ping())
				OK(client.FlushAll())
				body(client)
				OK(client.Close())
			})
		}
		run("set, get and delete", setGetDelete)
		run("add and replace", addAndReplace)
		run("append and prepend", appendAndPrepend)
		run("many keys", manyKeys)
		run("compare and swap", compareAndSwap)
		run("contended compare and swap", contendedSwaps)
		run("counters", counters)
		run("expiry", expiry)
		run("sizes", sizes)
		run("flush", flush)
		run("another node", anotherNode)
	}
}

func item(key, value string) *memcache.Item {
	return &memcache.Item{Key: key, Value: []byte(value)}
}

func get(client *memcache.Client, key string) string {
	return string(Must(client.Get(key)).Value)
}

func setGetDelete(client *memcache.Client) {
	const value = "\x00\xff\r\nEND\r\n"
	OK(client.Set(&memcache.Item{Key: "clé", Value: []byte(value), Flags: math.MaxUint32}))
	found := Must(client.Get("clé"))
	Expect(string(found.Value), value)
	Expect(found.Flags, math.MaxUint32)
	OK(client.Delete("clé"))
	ExpectError(Err(client.Get("clé")), memcache.ErrCacheMiss)
	ExpectError(client.Delete("clé"), memcache.ErrCacheMiss)
}

func addAndReplace(client *memcache.Client) {
	ExpectError(client.Replace(item("key", "a")), memcache.ErrNotStored)
	OK(client.Add(item("key", "b")))
	ExpectError(client.Add(item("key", "c")), memcache.ErrNotStored)
	Expect(get(client, "key"), "b")
	OK(client.Replace(item("key", "d")))
	Expect(get(client, "key"), "d")
}

func appendAndPrepend(client *memcache.Client) {
	ExpectError(client.Append(item("key", "c")), memcache.ErrNotStored)
	ExpectError(client.Prepend(item("key", "a")), memcache.ErrNotStored)
	OK(client.Set(&memcache.Item{Key: "key", Value: []byte("b"), Flags: 7}))
	OK(client.Append(item("key", "c")))
	OK(client.Prepend(item("key", "a")))
	Expect(get(client, "key"), "abc")
	Expect(Must(client.Get("key")).Flags, 7)
}

func manyKeys(client *memcache.Client) {
	keys, wanted, got := []string{}, map[string]string{}, map[string]string{}
	for i := range 2000 {
		key := fmt.Sprint("key:", i)
		keys = append(keys, key)
		if i%20 == 0 {
			wanted[key] = strconv.Itoa(i)
			OK(client.Set(item(key, wanted[key])))
		}
	}
	for key, found := range Must(client.GetMulti(keys)) {
		got[key] = string(found.Value)
	}
	Expect(got, wanted)
}

func compareAndSwap(client *memcache.Client) {
	OK(client.Set(item("key", "a")))
	found := Must(client.Get("key"))
	found.Value = []byte("b")
	OK(client.CompareAndSwap(found))
	Expect(get(client, "key"), "b")
	ExpectError(client.CompareAndSwap(found), memcache.ErrCASConflict)
	OK(client.Delete("key"))
	ExpectError(client.CompareAndSwap(found), memcache.ErrCacheMiss)
}

func contendedSwaps(client *memcache.Client) {
	OK(client.Set(item("key", "")))
	Parallel(40, func(int) {
		for {
			found := Must(client.Get("key"))
			found.Value = append(found.Value, 'x')
			if err := client.CompareAndSwap(found); err != memcache.ErrCASConflict {
				OK(err)
				return
			}
		}
	})
	Expect(len(get(client, "key")), 40)
}

func counters(client *memcache.Client) {
	ExpectError(Err(client.Increment("key", 1)), memcache.ErrCacheMiss)
	ExpectError(Err(client.Decrement("key", 1)), memcache.ErrCacheMiss)
	OK(client.Set(item("key", "0")))
	Parallel(20, func(int) { Must(client.Increment("key", 2)) })
	Expect(Must(client.Decrement("key", 1)), 39)
	// A decrement stops at zero, and an increment wraps around.
	Expect(Must(client.Decrement("key", 100)), 0)
	Expect(Must(client.Increment("key", math.MaxUint64)), math.MaxUint64)
	Expect(Must(client.Increment("key", 2)), 1)
	OK(client.Set(item("key", "text")))
	Expect(fmt.Sprint(Err(client.Increment("key", 1))),
		"memcache: client error: cannot increment or decrement non-numeric value")
}

func expiry(client *memcache.Client) {
	ExpectError(client.Touch("missing", 1), memcache.ErrCacheMiss)
	ExpectError(Err(client.GetAndTouch("missing", 1)), memcache.ErrCacheMiss)
	OK(client.Set(&memcache.Item{Key: "past", Expiration: -1}))
	ExpectError(Err(client.Get("past")), memcache.ErrCacheMiss)

	OK(client.Set(&memcache.Item{Key: "extended", Value: []byte("a"), Expiration: 3}))
	Expect(string(Must(client.GetAndTouch("extended", 600)).Value), "a")
	OK(client.Set(item("shortened", "b")))
	OK(client.Touch("shortened", 1))
	OK(client.Set(&memcache.Item{Key: "brief", Value: []byte("c"), Expiration: 3}))
	Expect(get(client, "brief"), "c")
	Eventually(func() error { return Err(client.Get("brief")) }, memcache.ErrCacheMiss)
	ExpectError(Err(client.Get("shortened")), memcache.ErrCacheMiss)
	Expect(get(client, "extended"), "a")
}

func sizes(client *memcache.Client) {
	key := strings.Repeat("k", 250)
	for _, value := range []string{"", Text(1_000_000)} {
		OK(client.Set(item(key, value)))
		Expect(get(client, key), value)
	}
	refusal := fmt.Sprint(client.Set(item(key, Text(1_200_000))))
	Expect(strings.Contains(refusal, "SERVER_ERROR object too large for cache"), true)
	ExpectError(Err(client.Get(key)), memcache.ErrCacheMiss)
}

func flush(client *memcache.Client) {
	// DeleteAll empties only the server of the empty key, which is enough where all servers share their data.
	for _, empty := range []func() error{client.FlushAll, client.DeleteAll} {
		keys := strings.Fields("a b c d e f g h")
		for _, key := range keys {
			OK(client.Set(item(key, key)))
		}
		OK(empty())
		Expect(len(Must(client.GetMulti(keys))), 0)
	}
}

func anotherNode(client *memcache.Client) {
	other := memcache.New(Address("OTHER_PORT"))
	defer other.Close()
	OK(client.Set(item("key", "a")))
	found := Must(other.Get("key"))
	found.Value = []byte("b")
	OK(client.CompareAndSwap(found))
	Expect(get(other, "key"), "b")
}
