apiVersion: v2
name: hstore
description: A distributed key-value store compatible with etcd, with TLS and authentication
version: 0.6.0
