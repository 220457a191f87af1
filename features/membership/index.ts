/** The entry point of the membership feature: what the router needs to run its services. */

export { HostNaming } from './host-naming.js';
export { JoinService } from './join-service.js';
export { loadOrCreateHostKey } from './load-host-key.js';
export { type ConfiguredPassword, MembershipStore } from './membership-store.js';
export { findForkWarning, findNetworkRejectionReason } from './membership-warnings.js';
export { type PeerRemovalResult, removePeer } from './remove-peer.js';
export { type MembershipFeature, startMembership } from './start-membership.js';
export { startRejoining } from './start-rejoining.js';
