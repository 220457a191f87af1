apiVersion: v2
name: weave-net
description: Encrypted Ethernet overlay network for Kubernetes pods
type: application
version: 3.0.0-rc.5
appVersion: 3.0.0-rc.5
