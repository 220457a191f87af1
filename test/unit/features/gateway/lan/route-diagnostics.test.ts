/** Tests which probes `weave doctor` sends along a route. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { diagnoseRoute } from '../../../../../features/gateway/lan/route-diagnostics.ts';
import type { Ip } from '../../../../../lib/core/ip.ts';

const GATEWAY = '10.32.0.3' as Ip;
const PRINTER = '192.168.1.9' as Ip;
const NAS = '192.168.1.10' as Ip;

/** Checks a route on which no ping is answered. */
async function probe(probeTargets: readonly Ip[], blocked: readonly Ip[]) {
  const pinged: Ip[] = [];
  const route = { network: '192.168.1.0/24', gateway: 'host3', via: GATEWAY, otherSites: [] };
  const [check] = await diagnoseRoute(
    {
      ...route,
      kind: 'routed',
      probeTargets,
      isSilent: false,
      returnRoute: null,
      forwardingFix: null,
    },
    {
      bridge: 'weave',
      localRoutes: [],
      egressDevice: () => 'weave',
      blocksPing: (address) => blocked.includes(address),
      ping: async (addresses) => {
        pinged.push(...addresses);
        return [];
      },
    },
  );
  return { pinged, result: `${check?.severity}: ${check?.message}` };
}

test('a route check sends no ping that the access rules block', async () => {
  for (const targets of [[PRINTER], []]) {
    const { pinged, result } = await probe(targets, [PRINTER, GATEWAY]);
    assert.deepEqual(pinged, []);
    assert.match(result, /^ok: .* not probed because access rules block pings/);
  }
  const { pinged, result } = await probe([PRINTER, NAS], [PRINTER]);
  assert.deepEqual(pinged, [NAS]);
  assert.match(result, /^fault: .* but 192.168.1.10 did not reply/);
});
