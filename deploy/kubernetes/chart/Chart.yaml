apiVersion: v2
name: weave-net
description: Encrypted Ethernet overlay as the network of a Kubernetes cluster
type: application
version: 3.0.0
appVersion: 3.0.0
