apiVersion: v2
name: folio
description: A broker for Apache Pulsar's clients, as one server with a volume or as a cluster on S3 and etcd
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.25.0-0"
