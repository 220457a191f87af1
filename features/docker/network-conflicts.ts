/** Finds the networks whose name and subnet do not match one to one across hosts. */
import { cidrsOverlap, formatCidr, isIpv6 } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import type { SubnetClaim } from './network-directory.ts';
import { DOCKER_NETWORK_CONFLICT } from './problems.ts';

/** A network whose name and subnet do not match one to one across hosts. */
interface NetworkConflict {
  /**
   * `split`: one name has two subnets. `overlap`: two names share addresses, so the isolation rules
   * cannot tell the networks apart. The one that yields is `blocked`.
   */
  readonly kind: 'split' | 'overlap' | 'blocked';
  readonly local: SubnetClaim;
  readonly other: SubnetClaim;
}

/** Returns the other closed networks whose containers use addresses of a closed network. */
export const findOverlapping = (
  { network, kind, subnet }: Pick<SubnetClaim, 'network' | 'kind' | 'subnet'>,
  claims: readonly SubnetClaim[],
): SubnetClaim[] =>
  claims.filter(
    (other) =>
      other.isInUse &&
      other.network !== network &&
      ![kind, other.kind].includes('open') &&
      cidrsOverlap(other.subnet, subnet),
  );

/** An automatic subnet yields to an explicit one, because it can move. The names break a tie. */
const yieldsTo = (claim: SubnetClaim, other: SubnetClaim): boolean =>
  claim.kind === other.kind ? claim.network > other.network : claim.kind === 'automatic';

/** Returns the worst conflict of each subnet that has containers on this host. */
export function findConflicts(
  claims: readonly SubnetClaim[],
  localPeer: PeerName,
  isReachable: (host: PeerName) => boolean,
): NetworkConflict[] {
  const used = claims.filter(({ isInUse }) => isInUse);
  return used
    .filter(({ origin }) => origin === localPeer)
    .flatMap((local): NetworkConflict[] => {
      const overlapping = findOverlapping(local, used);
      const winner = overlapping.find((other) => yieldsTo(local, other));
      if (winner !== undefined) return [{ kind: 'blocked', local, other: winner }];
      if (overlapping[0] !== undefined) return [{ kind: 'overlap', local, other: overlapping[0] }];
      const other = used.find(
        ({ origin, network, subnet }) =>
          network === local.network &&
          isIpv6(subnet.address) === isIpv6(local.subnet.address) &&
          formatCidr(subnet) !== formatCidr(local.subnet) &&
          isReachable(origin),
      );
      return other === undefined ? [] : [{ kind: 'split', local, other }];
    });
}

/**
 * @param host The display name of the other claim's host.
 * @param containers The names of the local containers on the network.
 */
export function explainConflict(
  { kind, local, other }: NetworkConflict,
  host: string,
  containers: readonly string[],
): Problem {
  const here = `the Docker network ${local.network} has the subnet ${formatCidr(local.subnet)} on this host`;
  const there = `${formatCidr(other.subnet)} on ${host}`;
  const blocked = kind === 'blocked' ? local : other;
  const text =
    kind === 'split'
      ? `${here}, but ${there}, so its containers cannot reach each other`
      : `${here}, but ${other.network} has ${there}, so the containers on ${blocked.network} are blocked`;
  const isMovable =
    local.kind === 'automatic' &&
    !isIpv6(local.subnet.address) &&
    (kind === 'split' ? other.kind === 'automatic' : kind === 'blocked');
  const fix = isMovable
    ? sh`on only one of the hosts, stop all containers of that network and then start them; here, run 'docker stop ${containers} && docker start ${containers}'`
    : undefined;
  const subject = `Docker/${local.network}${isIpv6(local.subnet.address) ? '/IPv6' : ''}`;
  return DOCKER_NETWORK_CONFLICT.create(subject, text, fix);
}
