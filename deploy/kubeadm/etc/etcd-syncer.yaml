# Backs up the etcd of a kubeadm cluster. The file is the same on each control plane node.

# A watch needs no learner, so kubeadm can still add and replace members.
source: watch
# kubeadm's etcd listens on only one of these addresses: on the second in an IPv6 cluster.
primary-endpoints: https://127.0.0.1:2379,https://[::1]:2379

# kubeadm renews these files, and etcd-syncer reloads them.
primary-cacert: /etc/kubernetes/pki/etcd/ca.crt
primary-cert: /etc/kubernetes/pki/etcd/healthcheck-client.crt
primary-key: /etc/kubernetes/pki/etcd/healthcheck-client.key

data-dir: /var/lib/etcd-syncer
archive-key-file: /etc/etcd-syncer/archive.key
