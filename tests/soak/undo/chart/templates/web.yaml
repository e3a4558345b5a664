apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data:
  release: "{{ .Release.Revision }}"
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      nodeName: node1
      containers: [{name: web, image: none}]
