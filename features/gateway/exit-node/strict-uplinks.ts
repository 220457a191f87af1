/**
 * Finds the uplinks on which strict reverse path filtering drops connections to published ports.
 *
 * With an exit node, the route back to a public client leads into the overlay, unless the packet
 * has `INBOUND_MARK`. The filter considers marks only if `src_valid_mark` is set. The router leaves
 * that to the operator, because it also affects other programs' marks, such as those of TPROXY.
 * Source: ip-sysctl, net/ipv4/fib_frontend.c.
 */

import type { HostDeps } from '../../../host/linux/host-deps.js';
import { NFT_TABLE } from '../../../lib/api/host-resource-names.js';
import { readTextOrNull } from '../../../lib/core/io/tolerant-read.js';
import { fixByRunning, type Problem } from '../../../lib/core/problem.js';
import { PUBLISHED_PORTS_FILTERED } from '../problems.js';

const PREROUTING = 0;

export function findStrictUplinks(
  uplinks: readonly string[],
  { sysctl, nft, netns }: Pick<HostDeps, 'sysctl' | 'nft' | 'netns'>,
): Problem[] {
  // The kernel applies the higher of the global and the per-interface value.
  const read = (device: string, name: string): number =>
    Math.max(
      ...['all', device].map((at) =>
        Number(sysctl.read(netns.host, `net/ipv4/conf/${at}/${name}`)),
      ),
    );
  const mayPublishPorts = (): boolean =>
    /^nat$/m.test(readTextOrNull('/proc/net/ip_tables_names') ?? '') ||
    nft
      .listChains(netns.host)
      .filter(({ table }) => !table.startsWith(NFT_TABLE))
      .some(({ hook }) => hook?.type === 'nat' && hook.number === PREROUTING);
  return uplinks
    .filter((device) => read(device, 'rp_filter') === 1 && read(device, 'src_valid_mark') === 0)
    .filter(mayPublishPorts)
    .map((device) =>
      PUBLISHED_PORTS_FILTERED.create(
        `exit node/${device}`,
        `while an exit node is in use, strict reverse path filtering on ${device} drops connections from public addresses to any published ports`,
        fixByRunning(
          `sysctl -w net/ipv4/conf/${device}/src_valid_mark=1 | tee -a /etc/sysctl.d/90-src-valid-mark.conf`,
        ),
      ),
    );
}
