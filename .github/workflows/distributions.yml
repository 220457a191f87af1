# Follows docs/kubernetes.md on real distributions, whose paths the cluster tests only imitate.
name: Distributions

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    # Naming the shell enables pipefail.
    shell: bash

jobs:
  install:
    strategy:
      fail-fast: false
      matrix:
        distribution: [k3s, kind]
    # This runner has Docker, kind and kubectl.
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build the image
        run: |
          image=$(grep -o 'weave-net:[0-9].*' deploy/kubernetes/base/weave-net.yaml)
          docker build -f deploy/kubernetes/Dockerfile -t "$image" .
          docker save --output "$RUNNER_TEMP/image.tar" "$image"
      # Without Flannel, k3s leaves containerd's CNI directories at /opt/cni/bin and /etc/cni/net.d.
      - name: Start k3s on one node
        if: matrix.distribution == 'k3s'
        run: |
          # The runner's Podman may have left a CNI configuration.
          sudo rm -rf /etc/cni/net.d
          curl -sfL https://get.k3s.io | sh -s - --flannel-backend=none --disable-network-policy
          sudo cat /etc/rancher/k3s/k3s.yaml | install -D --mode=600 /dev/stdin ~/.kube/config
          until kubectl get nodes --output name | grep node/; do sleep 2; done
          sudo k3s ctr -n k8s.io images import "$RUNNER_TEMP/image.tar"
      - name: Start kind on two nodes
        if: matrix.distribution == 'kind'
        run: |
          sudo modprobe br_netfilter
          kind create cluster --config - <<END
          kind: Cluster
          apiVersion: kind.x-k8s.io/v1alpha4
          networking: {disableDefaultCNI: true}
          nodes: [{role: control-plane}, {role: worker}]
          END
          kind load image-archive "$RUNNER_TEMP/image.tar"
      - name: Install the unchanged manifest
        run: |
          kubectl apply -f deploy/kubernetes/base/weave-net.yaml
          kubectl -n kube-system rollout status ds/weave-net --timeout=5m
          kubectl -n kube-system rollout status deploy/coredns --timeout=5m
      - name: Reach a Service by name, until a policy forbids it
        timeout-minutes: 5
        run: |
          placement() { kubectl get nodes -o json | jq -c "{spec: {nodeName: .items[$1].metadata.name}}"; }
          kubectl run web --image=busybox:1.37 --overrides="$(placement 0)" -- httpd -f -h /etc
          kubectl run client --image=busybox:1.37 --overrides="$(placement -1)" -- sleep 3600
          kubectl expose pod web --port=80
          fetch() { kubectl exec client -- timeout 3 wget -qO- http://web/hostname; }
          until fetch; do sleep 2; done
          kubectl apply -f - <<END
          apiVersion: networking.k8s.io/v1
          kind: NetworkPolicy
          metadata: {name: deny}
          spec: {podSelector: {}, policyTypes: [Ingress]}
          END
          while fetch; do sleep 2; done
          kubectl delete networkpolicy deny
          until fetch; do sleep 2; done
      - name: Run the doctor on every node
        run: |
          kubectl -n kube-system get pods -l name=weave-net -o name |
            xargs -I POD kubectl -n kube-system exec POD -c weave -- weave doctor
      - name: Uninstall
        timeout-minutes: 5
        run: |
          kubectl delete -f deploy/kubernetes/base/weave-net.yaml
          deploy/kubernetes/uninstall.sh
      - name: Show the cluster's state
        if: failure()
        run: |
          kubectl get nodes,pods,events --all-namespaces -o wide
          kubectl -n kube-system logs -l name=weave-net --prefix --tail=200
