apiVersion: v2
name: steadfast
description: A strongly consistent, replicated cache that speaks HTTP, Redis and memcached
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.27.0-0"
keywords: [cache, raft, redis, memcached]
