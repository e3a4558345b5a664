apiVersion: v2
name: etcd-syncer
description: Replicates etcd clusters into standby clusters, from one stream to a thousand
type: application
version: 0.7.0
appVersion: 0.7.0
