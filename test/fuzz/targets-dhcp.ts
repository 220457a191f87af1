/** Fuzzes the parser for DHCP messages from VMs. */
import { DecodeError } from '../../lib/core/errors.ts';
import { parseMac } from '../../lib/core/mac.ts';
import { buildDhcpServerProbe, parseDhcp } from '../../workloads/vms/dhcp-message.ts';
import type { FuzzTarget } from './target.ts';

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
