// Asynq. With the argument `work`, this is the worker for ../../faults.py. The checks start servers of their own.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	. "apps/checks"

	"github.com/hibiken/asynq"
)

func main() {
	Main(map[string]func(){"check": check, "work": work, "produce": produce, "count": count})
}

func plain(variable string) asynq.RedisConnOpt {
	return asynq.RedisClientOpt{Addr: Address(variable)}
}

func sentinel() asynq.RedisConnOpt {
	return asynq.RedisFailoverClientOpt{MasterName: MasterName, SentinelAddrs: Addresses("SENTINEL_PORTS")}
}

func cluster() asynq.RedisConnOpt {
	return asynq.RedisClusterClientOpt{Addrs: Addresses("CLUSTER_PORTS")}
}

func plainOrSentinel() asynq.RedisConnOpt {
	if os.Getenv("PORT") == "" {
		return sentinel()
	}
	return plain("PORT")
}

// A logger is called with Asynq's warnings and errors. Most failures of the store show nowhere else.
type logger func(message string)

func (logger) Debug(...any)        {}
func (logger) Info(words ...any)   { log.Print(words...) }
func (l logger) Warn(words ...any) { l.Error(words...) }
func (logger) Fatal(words ...any)  { log.Fatal(words...) }

func (l logger) Error(words ...any) {
	log.Print(words...)
	l(fmt.Sprint(words...))
}

func work() {
	report := logger(func(message string) { Append("errors", message) })
	server := asynq.NewServer(plainOrSentinel(), asynq.Config{
		Logger:       report,
		ErrorHandler: asynq.ErrorHandlerFunc(func(_ context.Context, _ *asynq.Task, err error) { report.Error(err) }),
	})
	OK(server.Run(asynq.HandlerFunc(func(_ context.Context, task *asynq.Task) error {
		Append("ran", string(task.Payload()))
		return nil
	})))
}

func produce() {
	client := asynq.NewClient(plainOrSentinel())
	Produce(func(job string) error { return Err(client.Enqueue(asynq.NewTask("record", []byte(job)))) })
}

func count() {
	inspector, unfinished := asynq.NewInspector(plainOrSentinel()), 0
	for _, queue := range Must(inspector.Queues()) {
		info := Must(inspector.GetQueueInfo(queue))
		unfinished += info.Size - info.Completed
	}
	fmt.Println(unfinished)
}
