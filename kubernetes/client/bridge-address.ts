/**
 * Where a node tells the address of its bridge, from which processes on its host network reach the
 * pods of other nodes: an annotation of its own object, which the kubelet and this node's pod of
 * Weave Net alone may change (ValidatingAdmissionPolicy `weave-net-own-node`).
 */
export const BRIDGE_ADDRESS_ANNOTATION = 'weave-net/bridge-address';
