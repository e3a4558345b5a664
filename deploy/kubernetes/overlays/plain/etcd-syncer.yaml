# All options: docs/reference/options.md
primary-peer-urls: http://10.0.0.1:2380,http://10.0.0.2:2380,http://10.0.0.3:2380
primary-endpoints: http://10.0.0.1:2379,http://10.0.0.2:2379,http://10.0.0.3:2379
listen-peer-url: http://0.0.0.0:2390
standby-endpoints: http://10.1.0.1:2379,http://10.1.0.2:2379,http://10.1.0.3:2379
standby-peer-urls: http://10.1.0.1:2380,http://10.1.0.2:2380,http://10.1.0.3:2380

# From the Secret etcd-syncer-standby, if either cluster has auth enabled:
# standby-password-file: /etc/etcd-syncer-standby/password
