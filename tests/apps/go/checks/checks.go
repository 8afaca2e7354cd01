// Package checks has what the Go programs share. ../../catalog.py and ../../queues.py say what a program must do.
//
// A check fails by panicking.
package checks

import (
	"bufio"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"reflect"
	"runtime/debug"
	"strings"
	"sync"
	"time"
)

const (
	Host       = "127.0.0.1"
	MasterName = "mymaster"
	// Wait is how long a check waits for something to happen.
	Wait = 20 * time.Second
	// Only a check that hangs takes so long.
	timeout = 2 * Wait
)

// Main runs the function that the program's last argument names.
func Main(commands map[string]func()) {
	command := commands[os.Args[len(os.Args)-1]]
	if command == nil {
		log.Fatal("the last argument must be a command, such as `check`")
	}
	command()
}

// Addresses returns an address for each port in an environment variable. It insists on one, because a library that is
// given none would use its default port, where another server may listen.
func Addresses(variable string) []string {
	var addresses []string
	for _, port := range strings.Fields(os.Getenv(variable)) {
		addresses = append(addresses, net.JoinHostPort(Host, port))
	}
	if addresses == nil {
		panic(variable + " is not set")
	}
	return addresses
}

// Address returns the first of the Addresses.
func Address(variable string) string {
	return Addresses(variable)[0]
}

// Check runs the body, and prints whether it passed.
func Check(name string, body func()) {
	ended := make(chan any, 1)
	go func() { ended <- attempt(body) }()
	var failure any
	select {
	case failure = <-ended:
	case <-time.After(timeout):
		failure = fmt.Sprint("did not end in ", timeout)
	}
	if failure == nil {
		fmt.Printf("passed: %s\n", name)
	} else {
		fmt.Printf("failed: %s: %s\n", name, oneLine(failure))
	}
}

// attempt returns what the body panics with, or nil.
func attempt(body func()) (failure any) {
	defer func() {
		if failure = recover(); failure != nil {
			debug.PrintStack()
		}
	}()
	body()
	return nil
}

func oneLine(value any) string {
	return strings.Join(strings.Fields(fmt.Sprint(value)), " ")
}

// Parallel runs the body so many times at once, and fails if any run does.
func Parallel(count int, body func(i int)) {
	failures := make([]any, count)
	var runs sync.WaitGroup
	for i := range count {
		runs.Go(func() { failures[i] = attempt(func() { body(i) }) })
	}
	runs.Wait()
	for _, failure := range failures {
		if failure != nil {
			panic(failure)
		}
	}
}

// OK fails on an error.
func OK(err error) {
	if err != nil {
		panic(err)
	}
}

// Must fails on an error, and otherwise returns the value.
func Must[T any](value T, err error) T {
	OK(err)
	return value
}

// Err returns the second of two results.
func Err[T any](_ T, err error) error {
	return err
}

// Expect fails unless the values are deeply equal.
func Expect[T any](got, wanted T) {
	if !reflect.DeepEqual(got, wanted) {
		panic(fmt.Sprintf("got %.100s, expected %.100s", fmt.Sprint(got), fmt.Sprint(wanted)))
	}
}

// ExpectError fails unless the error is the wanted one, or wraps it.
func ExpectError(got, wanted error) {
	if !errors.Is(got, wanted) {
		panic(fmt.Sprintf("got the error %v, expected %v", got, wanted))
	}
}

// Eventually fails unless it reads the wanted value in time.
func Eventually[T any](read func() T, wanted T) {
	deadline, got := time.Now().Add(Wait), read()
	for !reflect.DeepEqual(got, wanted) && time.Now().Before(deadline) {
		time.Sleep(50 * time.Millisecond)
		got = read()
	}
	Expect(got, wanted)
}

// Receive fails unless the channel yields a value, or is closed, in time.
func Receive[T any](channel <-chan T) T {
	select {
	case value := <-channel:
		return value
	case <-time.After(Wait):
		panic(fmt.Sprint("received nothing in ", Wait))
	}
}

// Text returns so many bytes, in which no part repeats. The size must be a multiple of 8.
func Text(size int) string {
	var text strings.Builder
	for i := range size / 8 {
		fmt.Fprintf(&text, "%07d ", i)
	}
	return text.String()
}

// Append adds one line to a file.
func Append(name string, line any) {
	file := Must(os.OpenFile(name, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644))
	defer file.Close()
	Must(fmt.Fprintln(file, oneLine(line)))
}

// Produce enqueues each job of the program's input once, and records whether it was accepted.
func Produce(enqueue func(job string) error) {
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if err := enqueue(input.Text()); err != nil {
			log.Printf("job %s: %v", input.Text(), err)
			Append("refused", input.Text())
			time.Sleep(500 * time.Millisecond)
		} else {
			Append("accepted", input.Text())
		}
	}
}

// Serve answers the requests of ../../cluster_clients.py.
func Serve(requests map[string]func(words []string) any) {
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := strings.Fields(input.Text())
		answer := func() { fmt.Println("reply:", strings.Trim(fmt.Sprint(requests[words[0]](words[1:])), "[]")) }
		if failure := attempt(answer); failure != nil {
			fmt.Println("error:", oneLine(failure))
		}
	}
}

// Hear reports a message that a subscriber has received.
func Hear(text string) {
	fmt.Println("message:", text)
}
