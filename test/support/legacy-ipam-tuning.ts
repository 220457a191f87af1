/** The IPAM tuning of Weave Net 2, for simulating its peers and replaying its recordings. */
import { PEER_LEAVE_VERSION_INCREMENT } from '../../ipam/ring/ring.ts';
import { DEFAULT_IPAM_TUNING, type IpamTuning } from '../../ipam/tuning.ts';

export const LEGACY_IPAM_TUNING: IpamTuning = {
  ...DEFAULT_IPAM_TUNING,
  freeCountUpdateIntervalMs: 0,
  startHoldMs: 0,
  stallHoldMs: 0,
  handshakeEnabled: false,
  maxRecentlyFreedAddresses: 0,
  claimBlockSize: 1,
  blocksEnabled: false,
  takeoverVersionIncrement: PEER_LEAVE_VERSION_INCREMENT,
};
