// A load of unary calls from grpc-go. ../unary-bursts.test.ts describes the arguments and the output.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// Messages are passed as bytes, so that no code needs to be generated.
type raw struct{}

func (raw) Marshal(v interface{}) ([]byte, error) { return v.([]byte), nil }
func (raw) Unmarshal(b []byte, v interface{}) error {
	*v.(*[]byte) = b
	return nil
}
func (raw) Name() string { return "proto" }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	number := func(at int) int { return must(strconv.Atoi(os.Args[at])) }
	endpoint, connections, polls, puts := os.Args[1], number(2), number(3), number(4)
	poll := must(hex.DecodeString(os.Args[5]))
	security := grpc.WithInsecure()
	if file := os.Getenv("QUORATE_IDENTITY"); file != "" {
		pem := must(os.ReadFile(file))
		config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "localhost"}
		config.Certificates = []tls.Certificate{must(tls.X509KeyPair(pem, pem))}
		config.RootCAs.AppendCertsFromPEM(pem)
		security = grpc.WithTransportCredentials(credentials.NewTLS(config))
	}
	var lock sync.Mutex
	var running sync.WaitGroup
	results := map[string]int{}
	call := func(channel *grpc.ClientConn, method string, request []byte) {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		result := "OK"
		if err := channel.Invoke(ctx, "/quorate.v1.Kv/"+method, request, new([]byte), grpc.ForceCodec(raw{})); err != nil {
			result = err.Error()
		}
		lock.Lock()
		defer lock.Unlock()
		results[method+" "+result]++
	}
	var channels []*grpc.ClientConn
	for len(channels) < connections {
		channels = append(channels, must(grpc.Dial(endpoint, security, grpc.WithBlock())))
	}
	for c, channel := range channels {
		channel := channel
		for i := 0; i < polls; i++ {
			go call(channel, "Changes", poll)
		}
		for i := 0; i < puts; i++ {
			key := fmt.Sprintf("k/%d/%d", c, i)
			running.Add(1)
			go func() {
				defer running.Done()
				call(channel, "Put", append([]byte{10, byte(len(key))}, key...))
			}()
		}
	}
	running.Wait()
	lock.Lock()
	fmt.Println(string(must(json.Marshal(results))))
}
