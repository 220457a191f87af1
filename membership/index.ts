/** The entry point of the membership feature: what the router needs to run its services. */
export { HostNaming } from './host-naming.js';
export { JoinService } from './join-service.js';
export { readMemberDirectory } from './member-directory.js';
export { MemberService, type MemberServiceDeps } from './member-service.js';
export { type ConfiguredPassword, MembersStore } from './members-store.js';
export { MembershipMonitor } from './membership-monitor.js';
export { createNodeMembership } from './node-membership.js';
export { loadOrCreateHostKey } from './own-host-key.js';
export { RejoinService } from './rejoin-service.js';
export { type PeerRemovalResult, removePeer } from './remove-peer.js';
export { buildMembersReport } from './report-members.js';
export { findForkWarning, findNetworkRejectionReason } from './warnings.js';
