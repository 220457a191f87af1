/**
 * The `weave doctor` check for VM ports. It reads the state of each port from the kernel, sends ARP
 * probes to the VM's addresses, and injects a DHCP request into the port.
 */
import {
  createFaultFinding,
  createFindingFromFaultCode,
  createOkFinding,
  createSkippedFinding,
  createWarningFinding,
  type DiagnosticFinding,
} from '../../api/findings.js';
import { errorText } from '../../core/errors.js';
import { formatMac } from '../../core/mac.js';
import type { HostDeps } from '../../host/linux/host-deps.js';
import type { LinkState } from '../../host/linux/link-state.js';
import type { ArpAddressProber } from '../addresses/address-probes.js';
import type { DhcpService } from './dhcp-service.js';
import type { VmService } from './vm-service.js';

export interface VmPortCheckDeps {
  readonly vms: VmService;
  /** The DHCP server, or null if it is disabled. */
  readonly dhcp: DhcpService | null;
  readonly probes: Pick<ArpAddressProber, 'ping'>;
  readonly hostDeps: Pick<HostDeps, 'ip' | 'netns'>;
}

/**
 * The maximum number of IP addresses to probe with ARP per VM port. Several are probed because the
 * VM may have stopped using some of its addresses.
 */
const MAX_PROBED_ADDRESSES = 4;

/** Checks the ports of all running VMs. Returns no findings if there are none. */
export async function checkVmPorts(
  bridge: string,
  deps: VmPortCheckDeps,
): Promise<DiagnosticFinding[]> {
  const { vms, dhcp, hostDeps } = deps;
  const ports = vms.refreshPorts();
  const links = hostDeps.ip.links(hostDeps.netns.host);
  const bridgeMtu = links.find(({ name }) => name === bridge)?.mtu ?? 0;
  // A port that is up but has no carrier belongs to a VM that is shut down.
  const active = links.filter(({ name, up, carrier }) => ports.get(name)?.isVm && (carrier || !up));
  if (active.length === 0) return [];
  const server = dhcp === null ? null : checkDhcpServer(dhcp);
  const portDeps = { ...deps, dhcp: server === null ? dhcp : null };
  const findings = await Promise.all(active.map((link) => checkPort(link, bridgeMtu, portDeps)));
  return [...(server === null ? [] : [server]), ...findings];
}

/**
 * Checks for conditions that stop the DHCP server from serving any VM. Returns a finding that
 * describes the condition, or null if there is none.
 */
function checkDhcpServer(dhcp: DhcpService): DiagnosticFinding | null {
  if (dhcp.receiveError !== null) {
    return createFaultFinding('DHCP', `cannot receive requests from VMs: ${dhcp.receiveError}`);
  }
  // The DHCP server needs an overlay address on this host. A missing address is a fault only once a
  // VM has sent a request (`dhcp.state` is not null), because VMs may use static addresses.
  if (dhcp.hasAddress) return null;
  return createFindingFromFaultCode(
    dhcp.state === null ? 'ok' : 'fault',
    'DHCP',
    'dhcp-no-address',
  );
}

async function checkPort(
  link: LinkState,
  bridgeMtu: number,
  deps: VmPortCheckDeps,
): Promise<DiagnosticFinding> {
  const { name, index } = link;
  const { vms, dhcp, probes } = deps;
  const subject = `VM port ${name}`;
  const misconfigured = checkPortSettings(subject, link, bridgeMtu);
  if (misconfigured !== null) return misconfigured;
  const macs = vms.runningOn(index);
  const addresses = macs.flatMap((mac) => vms.addressesOf(mac)).slice(-MAX_PROBED_ADDRESSES);
  const [delivery, ...replies] = await Promise.all([
    dhcp?.probePort(name).catch((error: unknown) => errorText(error)),
    ...addresses.map((address) => probes.ping(address)),
  ]);
  const answered = addresses.filter((_, at) => macs.some((mac) => mac === replies[at]?.mac));
  if (addresses.length > 0 && answered.length === 0) {
    const other = replies.find((reply) => reply !== null);
    const cause = other ? `${formatMac(other.mac)} answers instead` : 'the cause is unknown';
    const text = `the VM does not answer ARP requests for ${addresses.join(', ')}; ${cause}`;
    return createFaultFinding(subject, text);
  }
  if (delivery === false) {
    const text = 'a test DHCP request on this port did not reach the router; the cause is unknown';
    return createFaultFinding(subject, text);
  }
  const rejected = dhcp?.rejectedMacOn(index) ?? null;
  if (rejected !== null && macs.length === 0) {
    const text = `the VM cannot get an address, because its MAC address ${formatMac(rejected)} belongs to another VM; give it a different MAC address`;
    return createFaultFinding(subject, text);
  }
  const isWaiting = macs.some((mac) => vms.releasedAddressOf(mac) === null);
  if (addresses.length === 0 && isWaiting) {
    return createWarningFinding(subject, 'the VM has sent a DHCP request, but has no address yet');
  }
  const result =
    addresses.length === 0
      ? 'no VM on this port is using an overlay address'
      : `the VM answers ARP requests for ${answered.join(', ')}`;
  if (typeof delivery === 'string') {
    return createSkippedFinding(subject, `${result}; DHCP was not checked: ${delivery}`);
  }
  return createOkFinding(subject, delivery ? `${result}; DHCP requests reach the router` : result);
}

/** Returns a finding for the first kernel setting that stops the port from working, or null. */
function checkPortSettings(
  subject: string,
  { name, up, mtu, isIsolated }: LinkState,
  bridgeMtu: number,
): DiagnosticFinding | null {
  const details = { host: name, number: bridgeMtu };
  if (!up) return createFindingFromFaultCode('fault', subject, 'vm-port-down', details);
  if (isIsolated) {
    return createFindingFromFaultCode('warning', subject, 'vm-port-isolated', details);
  }
  return mtu < bridgeMtu
    ? createFindingFromFaultCode('fault', subject, 'vm-port-mtu', details)
    : null;
}
