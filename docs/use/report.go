package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

const lock = "shop/report-lock"

func main() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	call := func(args ...any) (any, error) {
		return retry(func() (any, error) { return client.Do(ctx, args...).Result() })
	}

	session := must(call("SESSION", "OPEN", 30_000))
	defer call("SESSION", "CLOSE", session)
	alive, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for time.Sleep(5 * time.Second); alive.Err() == nil; time.Sleep(5 * time.Second) {
			call("SESSION", "KEEPALIVE", session) // If the session expires, its writes are refused.
		}
	}()

	var token int64
	for token == 0 {
		token = must(call("LOCK", lock, session, "WAIT", 3000, "KEEPPLACE")).(int64)
	}

	key := rand.Text() // One key for all attempts at this write.
	count := must(retry(func() (any, error) {
		transaction := client.TxPipeline()
		transaction.Do(ctx, "FENCE", lock, token)
		transaction.Do(ctx, "IDEMPOTENT", key)
		count := transaction.Incr(ctx, "shop/reports")
		_, err := transaction.Exec(ctx) // The error says FENCED if the lock was lost.
		return count.Val(), err
	}))
	fmt.Println("report", count) // -> report 1
}

var temporary = regexp.MustCompile("^(UNKNOWN|TRYAGAIN|CLUSTERDOWN|LOADING|NOTAPPLIED)")

// retry repeats a request for up to 30 s while nodes fail.
func retry(request func() (any, error)) (any, error) {
	for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		value, err := request()
		var reply redis.Error
		isFinal := err == nil || errors.As(err, &reply) && !temporary.MatchString(reply.Error())
		if isFinal || time.Since(start) > 30*time.Second {
			return value, err
		}
	}
}

// Copy here: the functions connect and must from "Connect an application".
