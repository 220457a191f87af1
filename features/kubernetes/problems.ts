/** The kinds of problems of a Kubernetes node. */
import { defineFault, defineWarning } from '../../lib/core/problem.ts';

export const WATCH_FAILED = defineWarning('watch-failed', {
  meaning: 'A watch on the API server is failing, so policies, peers or names may be out of date.',
  advice:
    "check that this node reaches the API server, that kube-proxy works here, and that Weave Net's RBAC roles are intact",
});

export const PODS_BLOCKED = defineFault('pods-blocked', {
  meaning: 'This node is not ready for new pods. Running pods keep their network.',
  advice: 'remove that cause, and waiting pods will start automatically',
});

export const CNI_NOT_IN_USE = defineWarning('cni-not-in-use', {
  meaning: 'The container runtime does not attach new pods to Weave Net.',
  advice: "check the files in this node's CNI configuration directory",
});

export const CNI_CONFIG_EDITED = defineWarning('cni-config-edited', {
  meaning: 'The CNI configuration has been edited in a way that disables a setting.',
  advice: "correct the file, or delete it and restart this node's Weave Net pod",
});

export const POD_RANGE_DIFFERS = defineWarning('pod-range-differs', {
  meaning:
    "Pods are outside kube-proxy's cluster CIDR, so some Services are unreachable for them or hide their addresses.",
  advice: "set kube-proxy's clusterCIDR to the pod range, and restart kube-proxy",
});

export const UPDATE_BLOCKED = defineWarning('update-blocked', {
  meaning: "A rolling update cannot replace this node's Weave Net pod.",
  advice:
    "the router keeps trying; see 'kubectl -n kube-system get pods -l name=weave-net -o wide'",
});

export const NODE_REPLACED = defineFault('node-replaced', {
  meaning: "The Node with this machine's name has another machine's address or router.",
  advice:
    "if another machine has replaced this one, shut this one down; otherwise, shut the other one down or correct the kubelet's --node-ip, and then delete this node's Weave Net pod",
});

export const NODE_ADDRESS_AMBIGUOUS = defineWarning('node-address-ambiguous', {
  meaning:
    "A node's address also belongs to another node, or may belong to a machine at this site. That affects monitoring and Services with hostNetwork pods.",
  advice:
    'give each site its own subnet, and each node its own address; until then, reach nodes at the address in their annotation weave-net/bridge-address',
});

export const DELETED_NODES_ADMITTED = defineWarning('deleted-nodes-admitted', {
  meaning:
    'Deleted nodes still have access to the network, because the password cannot be changed.',
  advice: 'remove that cause, and the router will change the password automatically',
});

export const SECRET_MISSING = defineFault('secret-missing', {
  meaning:
    'The password Secret does not exist, so new nodes cannot join and deleted nodes keep their access.',
  advice: 'create the Secret again without contents, and a node will store the password in it',
});

export const SECRET_OUTDATED = defineWarning('secret-outdated', {
  meaning: 'The Secret does not contain the current network password, so new nodes cannot join.',
  advice: 'if no other node restores it, copy it into the Secret from the host that changed it',
});

export const POLICY_NOT_ENFORCED = defineWarning('policy-not-enforced', {
  meaning: 'A network policy is ignored, or is not enforced as written.',
  advice: "run 'weave status npc' to list the affected policies",
});

export const POD_ADDRESSES_UNPUBLISHED = defineWarning('pod-addresses-unpublished', {
  meaning:
    'This node has too many pods to publish their addresses, so other nodes recognise new pods later.',
  advice: 'move some pods to other nodes',
});
