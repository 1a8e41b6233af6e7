// Implements WatchedStore of store.ts with etcd's own Go client.
//
// The arguments are the endpoints. Each line of standard input is a request in JSON, and is
// answered by one line of standard output.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
)

var began = time.Now()

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connect() *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	check(err)
	return client
}

// Calls work with the prefix of each user, from that many goroutines.
func forEachUser(users, callers int, work func(prefix string)) {
	var done sync.WaitGroup
	done.Add(callers)
	for caller := 0; caller < callers; caller++ {
		go func(first int) {
			defer done.Done()
			for user := first; user < users; user += callers {
				work(fmt.Sprintf("user/%d/", user))
			}
		}(caller)
	}
	done.Wait()
}

func follow(changes clientv3.WatchChan, delivered chan<- float64) {
	for response := range changes {
		for _, event := range response.Events {
			sent, err := time.ParseDuration(string(event.Kv.Value))
			check(err)
			delivered <- (time.Since(began) - sent).Seconds() * 1000
		}
	}
}

func main() {
	watcher, writer, ctx := connect(), connect(), context.Background()
	watches := clientv3.NewWatcher(watcher)
	delivered := make(chan float64, 1<<16)
	var request struct {
		Operation         string
		Users, Puts, Rate int
	}
	for input := json.NewDecoder(os.Stdin); input.Decode(&request) == nil; {
		delaysMs := []float64{}
		switch request.Operation {
		case "scan":
			forEachUser(request.Users, 64, func(prefix string) {
				_, err := watcher.Get(ctx, prefix, clientv3.WithPrefix())
				check(err)
			})
		case "open":
			forEachUser(request.Users, request.Users, func(prefix string) {
				changes := watches.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
				created := <-changes
				check(created.Err())
				go follow(changes, delivered)
			})
		case "write":
			for i := 0; i < request.Puts; i++ {
				key := fmt.Sprintf("user/%d/%d", i*7919%request.Users, time.Since(began))
				go func() {
					_, err := writer.Put(ctx, key, time.Since(began).String())
					check(err)
				}()
				time.Sleep(time.Second / time.Duration(request.Rate))
			}
			for len(delaysMs) < request.Puts {
				delaysMs = append(delaysMs, <-delivered)
			}
		case "close":
			watches.Close()
			watches = clientv3.NewWatcher(watcher)
		}
		check(json.NewEncoder(os.Stdout).Encode(delaysMs))
	}
}
