# All options: docs/reference/options.md
primary-peer-urls: https://10.0.0.1:2380,https://10.0.0.2:2380,https://10.0.0.3:2380
listen-peer-url: https://0.0.0.0:2390
peer-trusted-ca-file: /etc/kubernetes/pki/etcd/ca.crt
peer-cert-file: /etc/kubernetes/pki/etcd/peer.crt
peer-key-file: /etc/kubernetes/pki/etcd/peer.key

primary-endpoints: https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379
primary-cacert: /etc/kubernetes/pki/etcd/ca.crt
primary-cert: /etc/kubernetes/pki/etcd/healthcheck-client.crt
primary-key: /etc/kubernetes/pki/etcd/healthcheck-client.key

# The standby's certificates are signed by the same CA.
standby-endpoints: https://10.1.0.1:2379
standby-cacert: /etc/kubernetes/pki/etcd/ca.crt
standby-cert: /etc/kubernetes/pki/etcd/healthcheck-client.crt
standby-key: /etc/kubernetes/pki/etcd/healthcheck-client.key
standby-peer-urls: https://10.1.0.1:2380
standby-peer-trusted-ca-file: /etc/kubernetes/pki/etcd/ca.crt
standby-peer-cert-file: /etc/kubernetes/pki/etcd/peer.crt
standby-peer-key-file: /etc/kubernetes/pki/etcd/peer.key
