module tickets

go 1.24

require (
	go.etcd.io/etcd/client/pkg/v3 v3.5.30
	go.etcd.io/etcd/client/v3 v3.5.30
)
