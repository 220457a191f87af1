/** The entry point of the membership feature: what the router needs to run its services. */

export { buildMembersReport } from './build-members-report.js';
export { ExpiryService } from './expiry-service.js';
export { HostNaming } from './host-naming.js';
export { JoinService } from './join-service.js';
export { createNodeMembership } from './kubernetes-node-membership.js';
export { loadOrCreateHostKey } from './load-host-key.js';
export { readMemberDirectory } from './member-directory.js';
export { MembershipMonitor } from './membership-monitor.js';
export { type ConfiguredPassword, MembershipStore } from './membership-store.js';
export { findForkWarning, findNetworkRejectionReason } from './membership-warnings.js';
export { RejoinService } from './rejoin-service.js';
export {
  RemovalAndRotationService,
  type RemovalAndRotationServiceDeps,
} from './removal-and-rotation-service.js';
export { type PeerRemovalResult, removePeer } from './remove-peer.js';
