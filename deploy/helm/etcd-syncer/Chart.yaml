apiVersion: v2
name: etcd-syncer
description: Replicates etcd clusters into standby clusters, from one stream to a thousand
type: application
version: 0.8.0
appVersion: 0.8.0
