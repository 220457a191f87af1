# Removes Weave Net from every node. uninstall.sh applies it, waits until all of its pods are ready,
# and deletes it. Running pods lose their network.

# The peer list that the nodes created. It is included here so that deleting this manifest removes
# it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: weave-net
  namespace: kube-system
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weave-net-uninstall
  namespace: kube-system
  labels: { name: weave-net-uninstall }
spec:
  selector:
    matchLabels: { name: weave-net-uninstall }
  template:
    metadata:
      labels: { name: weave-net-uninstall }
    spec:
      hostNetwork: true
      # The remaining pods' CNI plugins run in the node's file system, and look up their own PID in
      # its /proc.
      hostPID: true
      priorityClassName: system-node-critical
      automountServiceAccountToken: false
      nodeSelector: { kubernetes.io/os: linux }
      # Skip virtual-kubelet and Fargate nodes, which cannot run DaemonSets.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: type, operator: NotIn, values: [virtual-kubelet] }
                  - { key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate] }
      tolerations:
        - { effect: NoSchedule, operator: Exists }
        - { effect: NoExecute, operator: Exists }
      initContainers:
        - name: uninstall
          image: weave-net:3.0.0-rc.5
          args: [uninstall]
          env:
            - name: HOSTNAME
              valueFrom:
                fieldRef: { apiVersion: v1, fieldPath: spec.nodeName }
          securityContext:
            privileged: true
          volumeMounts:
            - { name: state, mountPath: /weavedb }
            - { name: run, mountPath: /run/weave }
            - { name: cni-bin, mountPath: /host/opt/cni/bin }
            - { name: cni-conf, mountPath: /host/etc/cni/net.d }
            # Needed to query the container runtime for non-default CNI directories.
            - { name: proc, mountPath: /host/proc }
      containers:
        # Starts when the uninstall is complete, so a ready pod means a clean node.
        - name: done
          image: weave-net:3.0.0-rc.5
          command: [sleep, infinity]
      volumes:
        - name: state
          hostPath: { path: /var/lib/weave, type: DirectoryOrCreate }
        - name: run
          hostPath: { path: /run/weave, type: DirectoryOrCreate }
        - name: cni-bin
          hostPath: { path: /opt/cni/bin, type: DirectoryOrCreate }
        - name: cni-conf
          hostPath: { path: /etc/cni/net.d, type: DirectoryOrCreate }
        - name: proc
          hostPath: { path: /proc, type: Directory }
