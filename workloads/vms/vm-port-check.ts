/**
 * The `weave doctor` check for VM ports. It reads the state of each port from the kernel, sends ARP
 * probes to the VM's addresses, and injects a DHCP request into the port.
 */

import type { HostContext } from '../../host/context.ts';
import type { LinkState } from '../../host/linux/link-state.ts';
import { errorText } from '../../lib/core/errors.ts';
import { formatMac } from '../../lib/core/mac.ts';
import {
  createPassedCheck,
  createSkippedCheck,
  fixByCommand,
  type Problem,
} from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import type { ArpAddressProber } from '../addresses/arp-address-prober.ts';
import type { DhcpService } from './dhcp-service.ts';
import {
  DUPLICATE_VM_MAC,
  VM_PORT_RESTRICTED,
  VM_UNREACHABLE,
  VM_WITHOUT_ADDRESS,
} from './problems.ts';
import type { VmService } from './vm-service.ts';

interface PortCheckContext extends HostContext {
  readonly arpProber: ArpAddressProber;
  readonly vms: VmService;
  /** The DHCP server, or null if it is disabled. */
  readonly dhcp: DhcpService | null;
}

/**
 * The maximum number of IP addresses to probe with ARP per VM port. Several are probed because the
 * VM may have stopped using some of its addresses.
 */
const MAX_PROBED_ADDRESSES = 4;

/** Reads the ports of the running VMs, and checks the DHCP server if there are any. */
function inspectPorts({ config, vms, dhcp, hostDeps }: PortCheckContext) {
  const ports = vms.refreshPorts();
  const links = ports.size === 0 ? [] : hostDeps.ip.links(hostDeps.netns.host);
  const bridgeMtu = links.find(({ name }) => name === config.bridge)?.mtu ?? 0;
  // A port that is up but has no carrier belongs to a VM that is shut down.
  const active = links.filter(({ name, up, carrier }) => ports.get(name)?.isVm && (carrier || !up));
  const obstacle = active.length === 0 ? null : (dhcp?.obstacle ?? null);
  // It is a fault only once a VM needs DHCP, because VMs may use static addresses.
  const server =
    obstacle !== null && dhcp?.state === null
      ? createPassedCheck('DHCP', obstacle.message, obstacle.fix ?? undefined)
      : obstacle;
  return { active, bridgeMtu, server };
}

/** Returns the problems of running VMs that are known without sending a probe. */
export function findVmPortProblems(context: PortCheckContext): Problem[] {
  const { active, bridgeMtu, server } = inspectPorts(context);
  return [
    ...(server?.severity === 'fault' ? [server] : []),
    ...active.flatMap((link) => checkPortSettings(link, bridgeMtu) ?? []),
  ];
}

/** Checks and probes the ports of all running VMs. Returns no results if there are none. */
export async function checkVmPorts(context: PortCheckContext): Promise<Problem[]> {
  const { active, bridgeMtu, server } = inspectPorts(context);
  const portContext = { ...context, dhcp: server === null ? context.dhcp : null };
  const results = await Promise.all(active.map((link) => checkPort(link, bridgeMtu, portContext)));
  return [...(server === null ? [] : [server]), ...results];
}

const subjectOfPort = (name: string): string => `VM port ${name}`;

async function checkPort(
  link: LinkState,
  bridgeMtu: number,
  context: PortCheckContext,
): Promise<Problem> {
  const { name, index } = link;
  const { vms, dhcp, arpProber } = context;
  const subject = subjectOfPort(name);
  const misconfigured = checkPortSettings(link, bridgeMtu);
  if (misconfigured !== null) return misconfigured;
  const macs = vms.runningVmsOnPort(index);
  const addresses = macs.flatMap((mac) => vms.addressesOf(mac)).slice(-MAX_PROBED_ADDRESSES);
  const [delivery, ...replies] = await Promise.all([
    dhcp?.probePort(name).catch((error: unknown) => errorText(error)),
    ...addresses.map((address) => arpProber.ping(address)),
  ]);
  const answered = addresses.filter((_, at) => macs.some((mac) => mac === replies[at]?.mac));
  if (addresses.length > 0 && answered.length === 0) {
    const other = replies.find((reply) => reply !== null);
    const cause = other ? `${formatMac(other.mac)} answers instead` : 'the cause is unknown';
    const text = `the VM does not answer ARP requests for ${addresses.join(', ')}; ${cause}`;
    return VM_UNREACHABLE.create(subject, text);
  }
  if (delivery === false) {
    const text = 'a test DHCP request on this port did not reach the router; the cause is unknown';
    return VM_UNREACHABLE.create(subject, text);
  }
  const rejected = dhcp?.rejectedMacOn(index) ?? null;
  // The other VM may have been shut down or removed since the request was rejected.
  if (rejected !== null && macs.length === 0 && !vms.mayUsePort(rejected, index)) {
    const text = `the VM cannot get an address, because its MAC address ${formatMac(rejected)} belongs to another VM`;
    return DUPLICATE_VM_MAC.create(subject, text);
  }
  const isWaiting = macs.some((mac) => vms.releasedAddressOf(mac) === null);
  if (addresses.length === 0 && isWaiting) {
    const text =
      'the VM has not yet received an address by DHCP, or sent traffic from a static one';
    return VM_WITHOUT_ADDRESS.create(subject, text);
  }
  const result =
    addresses.length === 0
      ? 'no VM on this port is using an overlay address'
      : `the VM answers ARP requests for ${answered.join(', ')}`;
  if (typeof delivery === 'string') {
    return createSkippedCheck(subject, `${result}; DHCP was not checked: ${delivery}`);
  }
  return createPassedCheck(
    subject,
    delivery ? `${result}; DHCP requests reach the router` : result,
  );
}

/** Returns the problem with the first kernel setting that stops the port from working, or null. */
function checkPortSettings(
  { name, up, mtu, isIsolated }: LinkState,
  bridgeMtu: number,
): Problem | null {
  const subject = subjectOfPort(name);
  const setLink = sh`ip link set dev ${name}`;
  // An operator may have confined the VM on purpose, so these fixes have no command.
  const confined = (text: string, setting: string): Problem =>
    VM_PORT_RESTRICTED.create(
      subject,
      text,
      `unless this is intended, run '${setLink} ${setting}'`,
    );
  if (!up) return confined('the port is down', 'up');
  if (mtu < bridgeMtu) {
    const text =
      "the port's MTU is smaller than the bridge's, so large packets to the VM are dropped";
    return VM_UNREACHABLE.create(subject, text, fixByCommand(`${setLink} mtu ${bridgeMtu}`));
  }
  const text = 'the port is isolated, so the VM cannot reach other isolated ports on this host';
  return isIsolated ? confined(text, 'type bridge_slave isolated off') : null;
}
