// Tickets gives each line of input a ticket, and prints the tickets of all instances.
//
// Usage: tickets CREDENTIALS_DIR. See docs/guide/applications.md.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	dir := os.Args[1]
	hosts := strings.Split(strings.TrimSpace(string(must(os.ReadFile(dir+"/hosts")))), ",")
	files := transport.TLSInfo{TrustedCAFile: dir + "/ca.pem", CertFile: dir + "/cert.pem", KeyFile: dir + "/key.pem"}
	tls := must(files.ClientConfig())
	client := must(clientv3.New(clientv3.Config{Endpoints: hosts, TLS: tls, DialKeepAliveTime: 10 * time.Second}))
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: tls}, Timeout: 30 * time.Second}

	start := retry(func(ctx context.Context) (*clientv3.GetResponse, error) { return client.Get(ctx, "app/counter") })
	session := must(concurrency.NewSession(client, concurrency.WithTTL(60)))
	defer session.Close()
	fmt.Println("ready")
	go watch(client, start.Header.Revision)

	lock := concurrency.NewMutex(session, "app/lock")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		retry(func(ctx context.Context) (any, error) { return nil, lock.Lock(ctx) })
		put := clientv3.OpPut("app/tickets/"+increment(web, hosts), input.Text())
		fenced := retry(func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return client.Txn(ctx).If(lock.IsOwner()).Then(put).Commit()
		})
		if !fenced.Succeeded {
			log.Fatal("the lock was lost")
		}
		retry(func(ctx context.Context) (any, error) { return nil, lock.Unlock(ctx) })
	}
}

// watch prints the tickets after a revision. The client resumes the watch on another node.
func watch(client *clientv3.Client, revision int64) {
	for batch := range client.Watch(client.Ctx(), "app/tickets/", clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
		for _, event := range must(batch.Events, batch.Err()) {
			fmt.Printf("%s %s\n", event.Kv.Key, event.Kv.Value)
		}
	}
}

// increment uses REST, because etcd's client has no change functions.
func increment(web *http.Client, hosts []string) string {
	// Every retry has the same key, so the counter advances once.
	once, turn := rand.Text(), 0
	return retry(func(ctx context.Context) (string, error) {
		url := hosts[turn%len(hosts)] + "/change/app/counter"
		turn++
		request := must(http.NewRequestWithContext(ctx, "POST", url, strings.NewReader(`{"function":"increment"}`)))
		request.Header.Set("Idempotency-Key", once)
		response, err := web.Do(request)
		if err != nil {
			return "", err
		}
		defer response.Body.Close()
		var body struct{ Result, Detail string }
		err = json.NewDecoder(response.Body).Decode(&body)
		if response.StatusCode != http.StatusOK {
			err = fmt.Errorf("%s: %s", response.Status, body.Detail)
		}
		return body.Result, err
	})
}

// retry repeats an attempt for two minutes. etcd's client does not repeat a write whose outcome is
// unknown, so the attempt must be safe to repeat.
func retry[T any](attempt func(context.Context) (T, error)) T {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	for {
		value, err := attempt(ctx)
		if err == nil || ctx.Err() != nil {
			return must(value, err)
		}
		log.Print("retrying: ", err)
		time.Sleep(100 * time.Millisecond)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
