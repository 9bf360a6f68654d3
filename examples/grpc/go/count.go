// Counts an event once, however often this program runs for it.
//
//	count HOST:PORT EVENT
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	aft "example/aftv1"
)

const (
	triesMax = 20
	deadline = 30 * time.Second
)

// count makes one attempt at the transaction, and returns the new count.
func count(client aft.AftClient, event string) (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	started, err := client.Start(ctx, &aft.StartRequest{Id: event})
	if err != nil {
		return 0, err
	}
	attempt := started.Attempt
	found, err := client.Get(ctx, &aft.GetRequest{Attempt: attempt, Keys: []string{"visits"}})
	if err != nil {
		return 0, err
	}
	visits := 0
	if value := found.Entries[0].Value; value != nil {
		if visits, err = strconv.Atoi(string(value)); err != nil {
			return 0, err
		}
	}
	visits++
	changes := []*aft.Change{{Key: "visits", Value: []byte(strconv.Itoa(visits))}}
	if _, err = client.Put(ctx, &aft.PutRequest{Attempt: attempt, Changes: changes}); err != nil {
		return 0, err
	}
	_, err = client.Commit(ctx, &aft.CommitRequest{Attempt: attempt})
	return visits, err
}

// countOnce retries. The id makes each retry safe: if an earlier attempt has taken effect, the start says so.
func countOnce(client aft.AftClient, event string) (string, error) {
	for tries := 1; ; tries++ {
		visits, err := count(client, event)
		switch status.Code(err) {
		case codes.OK:
			return fmt.Sprint("visits: ", visits), nil
		case codes.AlreadyExists:
			return "counted before", nil
		case codes.Aborted, codes.Unavailable, codes.DeadlineExceeded:
			if tries < triesMax {
				time.Sleep(time.Duration(rand.Intn(100*tries)) * time.Millisecond)
				continue
			}
		}
		return "", err
	}
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: count HOST:PORT EVENT")
	}
	connection, err := grpc.Dial(os.Args[1], grpc.WithInsecure())
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close()
	result, err := countOnce(aft.NewAftClient(connection), os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(result)
}
