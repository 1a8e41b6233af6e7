// Drives etcd through its own Go client, for etcd.ts.
//
// The arguments are the endpoints. Each line of standard input is a request in JSON, and is
// answered by one line of standard output.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand"
	"os"
	"sort"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const (
	// In place of one. On a small machine, more do not make etcd faster: each write to a socket then carries less.
	leastConnections = 2
	// What etcd accepts in one transaction.
	batchPuts  = 128
	batchBytes = 1 << 20
	poolBytes  = 32 << 20
)

// Task and Data of task.ts, and Steady of etcd.ts.
type request struct {
	Operation, Level, File           string
	InFlight, Keys, ValueBytes, From int
	Connections, RangeKeys           int
	DurationMs, AttemptMs, PauseMs   float64
	// Indexes of the endpoints that are asked. The client takes them in turn.
	Through []int
	// Ends with the run, and so closes its watches.
	running context.Context
}

type seen struct {
	Operations int     `json:"operations"`
	DurationMs float64 `json:"durationMs"`
	Errors     int     `json:"errors"`
	FirstError string  `json:"firstError,omitempty"`
	P50Ms      float64 `json:"p50Ms"`
	P99Ms      float64 `json:"p99Ms"`
	LongestMs  float64 `json:"longestMs"`
}

var (
	endpoints = os.Args[1:]
	connected = map[string][]*clientv3.Client{}
	pool      string
	// If there are any, they are the values. They are equally long, and follow each other directly.
	documents string
)

func main() {
	random := make([]byte, poolBytes)
	rand.Read(random)
	pool = string(random)
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var r request
		if input.Decode(&r) != nil {
			return
		}
		switch r.Operation {
		case "leader":
			check(output.Encode(leader()))
		case "shrink":
			shrink(r)
			check(output.Encode(true))
		case "documents":
			text, err := os.ReadFile(r.File)
			check(err)
			documents = string(text)
			check(output.Encode(true))
		case "fill":
			fill(r)
			check(output.Encode(r.Keys))
		default:
			check(output.Encode(run(r)))
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func duration(ms float64) time.Duration { return time.Duration(ms * 1e6) }

func msSince(start time.Time) float64 { return float64(time.Since(start)) / 1e6 }

// The same keys as in callers.ts.
func key(number int) string { return keyAt(uint32(number) * 2654435761) }

func keyAt(position uint32) string { return fmt.Sprintf("key/%08x", position) }

func value(dice *rand.Rand, bytes int) string {
	if documents != "" {
		at := dice.Intn(len(documents)/bytes) * bytes
		return documents[at : at+bytes]
	}
	at := dice.Intn(poolBytes - bytes)
	return pool[at : at+bytes]
}

func clientsOf(connections int, through ...int) []*clientv3.Client {
	if connections < leastConnections {
		connections = leastConnections
	}
	name := fmt.Sprint(through)
	for len(connected[name]) < connections {
		var config clientv3.Config
		for _, at := range through {
			config.Endpoints = append(config.Endpoints, endpoints[at])
		}
		client, err := clientv3.New(config)
		check(err)
		connected[name] = append(connected[name], client)
	}
	return connected[name][:connections]
}

// The index of the endpoint that says it leads, or -1.
func leader() int {
	for at, endpoint := range endpoints {
		ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
		status, err := clientsOf(1, at)[0].Status(ctx, endpoint)
		cancel()
		if err == nil && status.Leader == status.Header.MemberId {
			return at
		}
	}
	return -1
}

// etcd 3.4 copies its buffer of recent writes for each read and each transaction, and the buffer
// keeps the size that the last burst of writes gave it. So a turn would pay for the one before.
// A commit that writes no key drops the buffer. etcd commits every 100 ms.
func shrink(r request) {
	// The first lease may share its commit with the last puts.
	for lease := 0; lease < 2; lease++ {
		_, err := clientsOf(1, r.Through...)[0].Grant(context.Background(), 24*60*60)
		check(err)
		time.Sleep(150 * time.Millisecond)
	}
}

// Runs `work` once for each caller, all at the same time.
func together(r request, work func(caller int, kv *clientv3.Client, dice *rand.Rand)) {
	clients := clientsOf(r.Connections, r.Through...)
	var group sync.WaitGroup
	for caller := 0; caller < r.InFlight; caller++ {
		group.Add(1)
		go func(caller int) {
			defer group.Done()
			dice := rand.New(rand.NewSource(time.Now().UnixNano() + int64(caller)))
			work(caller, clients[caller%len(clients)], dice)
		}(caller)
	}
	group.Wait()
}

// Stores the keys from r.From up to r.Keys, in transactions that are as large as may be.
func fill(r request) {
	next := int64(r.From)
	together(r, func(_ int, kv *clientv3.Client, dice *rand.Rand) {
		for {
			var puts []clientv3.Op
			for len(puts) < batchPuts && len(puts)*r.ValueBytes < batchBytes {
				number := int(atomic.AddInt64(&next, 1)) - 1
				if number >= r.Keys {
					break
				}
				puts = append(puts, clientv3.OpPut(key(number), value(dice, r.ValueBytes)))
			}
			if len(puts) == 0 {
				return
			}
			_, err := kv.Txn(context.Background()).Then(puts...).Commit()
			check(err)
		}
	})
}

// Each caller begins an operation when its last one has ended. After a failure, the wait goes on
// until the caller's next success.
func run(r request) (all seen) {
	var lock sync.Mutex
	var waitsMs []float64
	running, end := context.WithCancel(context.Background())
	defer end()
	r.running = running
	start := time.Now()
	together(r, func(caller int, kv *clientv3.Client, dice *rand.Rand) {
		operate := operation(r, caller, kv, dice)
		for began := time.Now(); msSince(start) < r.DurationMs; {
			err := attempt(operate, r.AttemptMs)
			waitMs := msSince(began)
			lock.Lock()
			if waitMs > all.LongestMs {
				all.LongestMs = waitMs
			}
			if err == nil {
				waitsMs = append(waitsMs, waitMs)
			} else if all.Errors++; all.Errors == 1 {
				all.FirstError = err.Error()
			}
			lock.Unlock()
			time.Sleep(duration(r.PauseMs))
			if err == nil {
				began = time.Now()
			}
		}
	})
	all.DurationMs, all.Operations = msSince(start), len(waitsMs)
	if sort.Float64s(waitsMs); len(waitsMs) > 0 {
		all.P50Ms, all.P99Ms = waitsMs[len(waitsMs)/2], waitsMs[len(waitsMs)*99/100]
	}
	return all
}

// A deadline costs both sides CPU, so there is none unless it is asked for.
func attempt(operate func(context.Context) error, withinMs float64) error {
	if withinMs == 0 {
		return operate(context.Background())
	}
	ctx, cancel := context.WithTimeout(context.Background(), duration(withinMs))
	defer cancel()
	return operate(ctx)
}

func operation(r request, caller int, kv *clientv3.Client, dice *rand.Rand) func(context.Context) error {
	switch r.Operation {
	case "put":
		return func(ctx context.Context) error {
			_, err := kv.Put(ctx, key(dice.Intn(r.Keys)), value(dice, r.ValueBytes))
			return err
		}
	case "get":
		var options []clientv3.OpOption
		if r.Level == "ONE" {
			options = append(options, clientv3.WithSerializable())
		}
		return func(ctx context.Context) error {
			answer, err := kv.Get(ctx, key(dice.Intn(r.Keys)), options...)
			if err == nil && len(answer.Kvs) == 0 {
				return errors.New("a key is missing")
			}
			return err
		}
	case "range":
		width := int64(r.RangeKeys) << 32 / int64(r.Keys)
		return func(ctx context.Context) error {
			start := dice.Int63n(1<<32 - width)
			answer, err := kv.Get(ctx, keyAt(uint32(start)), clientv3.WithRange(keyAt(uint32(start+width))))
			if err == nil && len(answer.Kvs) < r.RangeKeys/2 {
				return errors.New("keys are missing")
			}
			return err
		}
	case "count":
		return func(ctx context.Context) error {
			prefix := fmt.Sprintf("key/%x", dice.Intn(16))
			answer, err := kv.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
			if err == nil && int(answer.Count) < r.Keys/16/2 {
				return errors.New("keys are missing")
			}
			return err
		}
	case "mix":
		var both []func(context.Context) error
		for _, r.Operation = range []string{"put", "get"} {
			both = append(both, operation(r, caller, kv, dice))
		}
		return func(ctx context.Context) error { return both[dice.Intn(2)](ctx) }
	case "cas":
		return swapping(kv, key(caller), func(string) string { return value(dice, r.ValueBytes) })
	case "get-and-cas":
		return func(ctx context.Context) error {
			name := key(dice.Intn(r.Keys))
			if _, err := kv.Get(ctx, name); err != nil {
				return err
			}
			// The key is almost always new, so the first comparison succeeds.
			return swapping(kv, name, func(string) string { return value(dice, r.ValueBytes) })(ctx)
		}
	case "put-and-get":
		return func(ctx context.Context) error {
			name := key(dice.Intn(r.Keys))
			_, err := kv.Put(ctx, name, value(dice, r.ValueBytes))
			if err == nil {
				_, err = kv.Get(ctx, name)
			}
			return err
		}
	case "increment":
		return swapping(kv, "hot", func(last string) string {
			count, _ := strconv.Atoi(last)
			return strconv.Itoa(count + 1)
		})
	case "transaction", "transaction-and-get":
		return func(ctx context.Context) error {
			var puts []clientv3.Op
			numbers := threeOf(r.Keys, dice)
			for _, number := range numbers {
				puts = append(puts, clientv3.OpPut(key(number), value(dice, r.ValueBytes)))
			}
			_, err := kv.Txn(ctx).Then(puts...).Commit()
			if err == nil && r.Operation == "transaction-and-get" {
				var gets []clientv3.Op
				for _, number := range numbers {
					gets = append(gets, clientv3.OpGet(key(number)))
				}
				_, err = kv.Txn(ctx).Then(gets...).Commit()
			}
			return err
		}
	case "watched-transaction":
		changes := kv.Watch(r.running, key(3*caller), clientv3.WithCreatedNotify())
		<-changes
		return func(ctx context.Context) error {
			var puts []clientv3.Op
			for at := 0; at < 3; at++ {
				puts = append(puts, clientv3.OpPut(key(3*caller+at), value(dice, r.ValueBytes)))
			}
			_, err := kv.Txn(ctx).Then(puts...).Commit()
			if err == nil && len((<-changes).Events) == 0 {
				return errors.New("the watch has ended")
			}
			return err
		}
	case "callback":
		own := []string{key(3 * caller), key(3*caller + 1), key(3*caller + 2)}
		return inSTM(kv, own, func(stm concurrency.STM) error {
			for _, name := range own {
				if stm.Get(name) == "" {
					return errors.New("a key is missing")
				}
				stm.Put(name, value(dice, r.ValueBytes))
			}
			return nil
		})
	case "hot-callback":
		return inSTM(kv, nil, func(stm concurrency.STM) error {
			count, _ := strconv.Atoi(stm.Get("hot"))
			stm.Put("hot", strconv.Itoa(count+1))
			stm.Put(key(caller), value(dice, r.ValueBytes))
			return nil
		})
	case "checked-transaction":
		return checkingThree(kv, 3*caller, func() string { return value(dice, r.ValueBytes) })
	}
	panic("no operation is called " + r.Operation)
}

// Runs `apply` until it commits. The keys in `prefetch` are read in one request.
func inSTM(kv *clientv3.Client, prefetch []string, apply func(concurrency.STM) error) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := concurrency.NewSTM(kv, apply, concurrency.WithAbortContext(ctx),
			concurrency.WithIsolation(concurrency.Serializable), concurrency.WithPrefetch(prefetch...))
		return err
	}
}

func threeOf(count int, dice *rand.Rand) [3]int {
	for {
		if a, b, c := dice.Intn(count), dice.Intn(count), dice.Intn(count); a != b && b != c && a != c {
			return [3]int{a, b, c}
		}
	}
}

// Checks and puts three keys, from number `first` on. A transaction that fails reads them for the next one.
func checkingThree(kv clientv3.KV, first int, next func() string) func(context.Context) error {
	var revisions [3]int64
	return func(ctx context.Context) error {
		for {
			var checks []clientv3.Cmp
			var puts, gets []clientv3.Op
			for at, revision := range revisions {
				name := key(first + at)
				checks = append(checks, clientv3.Compare(clientv3.ModRevision(name), "=", revision))
				puts = append(puts, clientv3.OpPut(name, next()))
				gets = append(gets, clientv3.OpGet(name))
			}
			answer, err := kv.Txn(ctx).If(checks...).Then(puts...).Else(gets...).Commit()
			if err != nil {
				return err
			}
			if answer.Succeeded {
				revision := answer.Header.Revision
				revisions = [3]int64{revision, revision, revision}
				return nil
			}
			for at, response := range answer.Responses {
				revisions[at] = response.GetResponseRange().Kvs[0].ModRevision
			}
		}
	}
}

// Compares and sets until it succeeds. A transaction that fails reads the key for the next one.
func swapping(kv clientv3.KV, name string, change func(string) string) func(context.Context) error {
	var revision int64
	var last string
	return func(ctx context.Context) error {
		for {
			next := change(last)
			answer, err := kv.Txn(ctx).
				If(clientv3.Compare(clientv3.ModRevision(name), "=", revision)).
				Then(clientv3.OpPut(name, next)).
				Else(clientv3.OpGet(name)).
				Commit()
			if err != nil {
				return err
			}
			if answer.Succeeded {
				revision, last = answer.Header.Revision, next
				return nil
			}
			found := answer.Responses[0].GetResponseRange().Kvs[0]
			revision, last = found.ModRevision, string(found.Value)
		}
	}
}
