/** Fuzzes the parser for DHCP messages from VMs. */
import { DecodeError } from '../../lib/core/errors.js';
import { parseMac } from '../../lib/core/mac.js';
import { buildDhcpServerProbe, parseDhcp } from '../../workloads/vms/dhcp-message.js';
import type { FuzzTarget } from './target.js';

export const targets: readonly FuzzTarget[] = [
  {
    name: 'DHCP',
    seeds: [buildDhcpServerProbe(parseMac('52:54:00:00:00:01'), 7)],
    run: (input) => {
      try {
        parseDhcp(input);
      } catch (error) {
        if (!(error instanceof DecodeError)) throw error;
      }
    },
  },
];
