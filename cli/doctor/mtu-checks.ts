/** Compares the bridge's MTU with the path MTU of each connection. */
import {
  CONNECTION_FINDING_PREFIX,
  createFindingFromFaultCode,
  type DiagnosticFinding,
} from '../../api/findings.js';
import type { RouterStatusReport } from '../../api/report.js';
import { IPV6_MIN_MTU } from '../../core/limits.js';

/**
 * Returns a warning for each connection that would benefit from a lower bridge MTU. All warnings
 * suggest the same MTU, which is based on the smallest path MTU.
 *
 * If the bridge MTU is at least 1280, the minimum for IPv6, the suggestion never goes below 1280.
 * On a path with a smaller MTU, the data plane clamps the TCP MSS and fragments IPv6 packets, so a
 * bridge MTU of 1280 is not a problem.
 */
export function diagnosePathMtu(
  { Router: router, WeaveNet: local }: RouterStatusReport,
  bridgeMtu: number,
): DiagnosticFinding[] {
  const lowestMtu = bridgeMtu >= IPV6_MIN_MTU ? IPV6_MIN_MTU : 0;
  const narrow = (router.Connections ?? [])
    .filter(({ State }) => State === 'established')
    .map(({ Address, Attrs }) => ({ address: Address, mtu: Number(Attrs?.['mtu'] ?? 0) }))
    .filter(({ mtu }) => mtu > 0 && Math.max(mtu, lowestMtu) < bridgeMtu);
  const suggested = Math.max(lowestMtu, Math.min(...narrow.map(({ mtu }) => mtu)));
  const code = local?.PodNetwork == null ? 'path-mtu' : 'pod-path-mtu';
  return narrow.map(({ address, mtu }) => {
    const limit = mtu < lowestMtu ? `, and IPv6 needs at least ${lowestMtu}` : '';
    return createFindingFromFaultCode('warning', `${CONNECTION_FINDING_PREFIX}${address}`, code, {
      after: ` of ${mtu}. Workloads use the bridge MTU, which is currently ${bridgeMtu}${limit}`,
      number: suggested,
    });
  });
}
