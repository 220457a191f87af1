/** Builds fake network interfaces for tests. */
import type { LinkState } from '../../../../host/linux/link-state.ts';

const PLAIN: LinkState = {
  index: 2,
  name: 'eth0',
  kind: '',
  mac: '',
  mtu: 1500,
  up: true,
  carrier: false,
  master: null,
  peerIndex: null,
  peerName: null,
  peerNetnsId: null,
  hairpin: false,
  isMulticastRouter: false,
  isIsolated: false,
  isFloodingOff: false,
  alias: '',
  group: 0,
  isRestricted: false,
  multicastSnooping: false,
  filtersPackets: false,
  addresses: [],
};

export const link = (fields: Partial<LinkState>): LinkState => ({ ...PLAIN, ...fields });
