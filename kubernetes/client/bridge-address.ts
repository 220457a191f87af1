/**
 * The Node annotation in which a node publishes its bridge address. Host-network traffic to pods on
 * other nodes has this source address. The ValidatingAdmissionPolicy `weave-net-own-node` prevents
 * a Weave Net pod from changing another node's annotation.
 */
export const BRIDGE_ADDRESS_ANNOTATION = 'weave-net/bridge-address';
