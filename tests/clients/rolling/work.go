// An application of `tools/drill rolling`, with default settings. Arguments: go-redis, and the port.
// It writes until its input ends, and prints "ok ID" for each acknowledged write and "error TEXT" for each error.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const loops = 4

func write(client *redis.Client, id int64) error {
	ctx := context.Background()
	if id%2 == 1 {
		return client.RPush(ctx, "go-redis:ids", id).Err()
	}
	_, err := client.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
		pipe.RPush(ctx, "go-redis:ids", id)
		pipe.Incr(ctx, "go-redis:transactions")
		return nil
	})
	return err
}

func main() {
	client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + os.Args[2]})
	var next atomic.Int64
	var ending atomic.Bool
	var running sync.WaitGroup
	for i := 0; i < loops; i++ {
		running.Add(1)
		go func() {
			defer running.Done()
			for !ending.Load() {
				id := next.Add(1)
				if err := write(client, id); err != nil {
					fmt.Printf("error %q\n", err)
				} else {
					fmt.Println("ok", id)
				}
				time.Sleep(20 * time.Millisecond)
			}
		}()
	}
	io.Copy(io.Discard, os.Stdin)
	ending.Store(true)
	running.Wait()
}
