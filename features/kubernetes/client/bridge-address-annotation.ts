/**
 * The key of the Node annotation in which each node publishes the IP address of its bridge. This is
 * the source address of traffic from the node itself to pods on other nodes.
 *
 * The ValidatingAdmissionPolicy `weave-net` prevents a Weave Net pod from changing this annotation
 * on another node.
 */
export const BRIDGE_ADDRESS_ANNOTATION = 'weave-net/bridge-address';
