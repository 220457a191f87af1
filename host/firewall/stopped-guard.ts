/**
 * Cuts off the workloads if nftables is flushed while the router is stopped, until the next router
 * has restored the tables.
 *
 * The kernel deletes the checks of flush-guard.ts when the router exits. With the `persist` flag
 * they would stay, but lose their owner, so a flush would delete them too. A stopping router
 * therefore moves the check out of nftables, into an eBPF program:
 *
 *   canary   nftables   sets a bit in the priority of each frame that leaves the bridge
 *   check    eBPF       clears the bit, and drops frames without it
 *
 * The check runs where the bridge delivers a frame: at the egress of the workloads' ports, and at
 * the ingress of the bridge's own interface. No other interface is affected. A running router has
 * neither part, and a take-over does not install them.
 */

import { errorCode, errorText } from '../../lib/core/errors.ts';
import { BpfProgram } from '../../lib/sys/bpf/bpf.ts';
import { BpfAssembler } from '../../lib/sys/bpf/bpf-assembler.ts';
import { NFT_FAMILIES } from '../../lib/sys/netlink/nftables-attributes.ts';
import {
  gotoViaMap,
  matchInterface,
  NftablesBatch,
  setPriorityBit,
} from '../../lib/sys/netlink/nftables-batch.ts';
import {
  attachFilter,
  attachProgram,
  detachProgram,
  listAttachedPrograms,
  TcVerdict,
} from '../../lib/sys/netlink/traffic-control.ts';
import type { HostDeps } from '../linux/host-deps.ts';
import { isWorkloadBridgePort, leadsToWorkload } from '../linux/interface-names.ts';
import type { LinkState } from '../linux/link-state.ts';
import { runInsideNetns } from '../linux/netns-manager.ts';
import { type FlushGuard, recreateCanaryTable, VOUCH_CHAIN } from './flush-guard.ts';
import { locateStage, STOPPED_CANARY_BIT, TABLES } from './layout.ts';

const PROGRAM_NAME = 'weave_stopped';
const [{ name: TABLE }] = TABLES.stoppedGuard;
/** The offset of `priority` in `struct __sk_buff`. */
const PRIORITY_OFFSET = 32;
/** The length of the prefixes in the names of the ports that the router creates. */
const PORT_PREFIX_LENGTH = 7;

const directionOf = ({ kind }: LinkState) => (kind === 'bridge' ? 'in' : 'out');

/**
 * Installs the guard. Call this while `flushGuard` still runs. If the tables have been flushed
 * already, the workloads stay cut off. A failure is logged.
 */
export function installStoppedGuard(bridge: string, flushGuard: FlushGuard, deps: HostDeps): void {
  const { ip, netns, env } = deps;
  try {
    const links = ip.links(netns.host);
    const ports = links.filter((link) => link.master === bridge && leadsToWorkload(link));
    if (ports.length === 0) return;
    commit(buildCanary(ports), deps);
    // The commit has revealed any earlier flush, and a later one deletes the new canary too.
    if (!flushGuard.isInEffect) deleteCanary(deps);
    using program = BpfProgram.load(PROGRAM_NAME, buildProgram());
    forEachLink([...links.filter(({ name }) => name === bridge), ...ports], deps, (link) =>
      attach(link, program),
    );
  } catch (error) {
    const text = 'cannot protect workloads from a firewall flush while the router is stopped';
    env.log.warn(text, { error: errorText(error) });
  }
}

/** Prefers a tc filter, because detaching a TCX program blocks for about 15 ms. */
function attach(link: LinkState, program: BpfProgram): void {
  try {
    attachFilter(link.index, directionOf(link), program);
  } catch {
    attachProgram(link.index, directionOf(link), program);
  }
}

/** Lists the interfaces that have the check, including ports that have left the bridge. */
export const listStoppedGuardLinks = ({ ip, netns }: HostDeps): LinkState[] =>
  runInsideNetns(netns.host, () =>
    ip
      .links(netns.host)
      .filter((link) =>
        listAttachedPrograms(link.index, directionOf(link)).some(
          ({ name }) => name === PROGRAM_NAME,
        ),
      ),
  );

/** @throws {SysError} If a check cannot be detached. The canary then stays. */
export function removeStoppedGuard(deps: HostDeps): void {
  forEachLink(listStoppedGuardLinks(deps), deps, (link) =>
    detachProgram(link.index, directionOf(link), PROGRAM_NAME),
  );
  deleteCanary(deps);
}

/** Visits every link that still exists, and then throws the first error. */
function forEachLink(
  links: readonly LinkState[],
  { netns }: HostDeps,
  visit: (link: LinkState) => void,
): void {
  const errors: unknown[] = [];
  for (const link of links) {
    try {
      runInsideNetns(netns.host, () => visit(link));
    } catch (error) {
      if (errorCode(error) !== 'ENODEV') errors.push(error);
    }
  }
  if (errors.length > 0) throw errors[0];
}

function commit(batch: NftablesBatch, { nft, netns }: HostDeps): void {
  using socket = nft.openSocket(netns.host);
  socket.commit(batch);
}

const deleteCanary = (deps: HostDeps): void =>
  commit(new NftablesBatch(NFT_FAMILIES.bridge).addTable(TABLE).deleteTable(TABLE), deps);

function buildCanary(ports: readonly LinkState[]): NftablesBatch {
  const vouch = { table: TABLE, name: VOUCH_CHAIN };
  const batch = recreateCanaryTable('bridge', TABLE, []);
  batch.addRule(vouch, setPriorityBit(STOPPED_CANARY_BIT, true));
  // Other interfaces must not get the bit, because their qdiscs may classify by priority.
  const patterns = ports.map(({ name }) =>
    isWorkloadBridgePort(name) ? `${name.slice(0, PORT_PREFIX_LENGTH)}*` : name,
  );
  const toPorts = [...new Set(patterns)].map((pattern) => matchInterface('oifname', pattern));
  // The bridge's own IGMP queries pass only the output hook.
  for (const name of ['input', 'output', 'postrouting'] as const) {
    const chain = { table: TABLE, name, ...locateStage(`bridge.${name}.stopped-guard`) };
    batch.addChain(chain);
    for (const match of name === 'input' ? [[]] : toPorts)
      batch.addRule(chain, [...match, ...gotoViaMap(vouch)]);
  }
  return batch;
}

const buildProgram = (): Uint8Array =>
  new BpfAssembler()
    .load(4, 2, 1, PRIORITY_OFFSET)
    .jumpIf(2, 'bits', STOPPED_CANARY_BIT, 'vouched')
    .set(0, TcVerdict.drop)
    .exit()
    .label('vouched')
    .and(2, ~STOPPED_CANARY_BIT)
    .store(4, 1, PRIORITY_OFFSET, 2)
    .set(0, TcVerdict.next)
    .exit()
    .assemble();
