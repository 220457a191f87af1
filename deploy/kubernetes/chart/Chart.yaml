apiVersion: v2
name: weave-net
description: Encrypted Ethernet overlay network for Kubernetes pods
type: application
version: 3.0.0-rc.2
appVersion: 3.0.0-rc.2
