/** The checks and messages with which `weave launch` and `weave join` finish. */

import { FirewallProbeEndpoints } from '../lib/api/probe-endpoints.js';
import { ApiResponseError, RouterUnreachableError } from '../lib/api/transport.js';
import { areaOf } from '../lib/core/problem.js';
import { sh } from '../lib/core/shell.js';
import { isConnectionOverTcp } from '../lib/health/connection-problems.js';
import { HOST_AREA, isUnencryptedConnection } from '../lib/health/host-health.js';
import { isEstablished, listConnections } from '../lib/health/list-connections.js';
import { formatProblemLines, problemsOf } from '../lib/health/problem-list.js';
import { CliCommandError, type CommandContext, EXIT_CODES } from './command-interface.js';
import { buildJoinProbes, diagnoseFirewallDrops } from './doctor/firewall-checks.js';

const POLL_MS = 200;

/**
 * Waits until the router has connected to a peer, prints that peer's name, and returns null. If the
 * timeout expires first, returns a message that lists the connection problems and suggested fixes.
 */
export async function waitForFirstPeerConnection(
  { router, host, printNote }: CommandContext,
  timeoutMs: number,
): Promise<string | null> {
  const deadlineMs = host.nowMs() + timeoutMs;
  for (;;) {
    const isLate = host.nowMs() > deadlineMs;
    const report = await router.report().catch((error: unknown) => {
      // Keep waiting if the router's API is briefly unreachable. This happens on a cloned VM, where
      // the router restarts itself to take a new peer name.
      if (error instanceof RouterUnreachableError && !isLate) return null;
      throw error;
    });
    const established = report && listConnections(report).find(isEstablished);
    if (report && established) {
      const name = established.nickname || established.address;
      const how = isConnectionOverTcp(established) ? ', over TCP because UDP is blocked' : '';
      const plain = isUnencryptedConnection(established.attributes, report.Router.Encryption);
      printNote(`Connected to ${name}, ${plain ? 'NOT encrypted' : 'encrypted'}${how}.`);
      const renumbered = report.WeaveNet?.ipam?.renumbered ?? [];
      if (renumbered.length > 0) {
        printNote(
          'These workloads were given new addresses, because their old addresses were in use on other hosts:',
        );
        for (const line of renumbered) printNote(`  ${line}`);
      }
      return null;
    }
    if (report !== null && isLate) {
      const problems = problemsOf(report).filter(
        (problem) => problem.code === 'not-a-member' || areaOf(problem) === HOST_AREA,
      );
      const lines = problems.flatMap((problem) => formatProblemLines(problem));
      return lines.join('\n') || 'no other host has connected';
    }
    await host.sleep(POLL_MS);
  }
}

/** How long `weave join` waits for this host's overlay address. */
const ADDRESS_TIMEOUT_MS = 30_000;

/**
 * Waits until this host has its overlay address, unless it is not going to get one.
 * @throws {CliCommandError} If the address is still pending after the timeout.
 */
export async function waitForOverlayAddress({ router, host }: CommandContext): Promise<void> {
  const deadlineMs = host.nowMs() + ADDRESS_TIMEOUT_MS;
  while ((await router.report()).WeaveNet?.ownAddress?.isPending) {
    if (host.nowMs() > deadlineMs) {
      const text =
        "this host has joined the network, but has no overlay address yet; run 'weave ipam check' to find out why";
      throw new CliCommandError(text, EXIT_CODES.timeout);
    }
    await host.sleep(POLL_MS);
  }
}

// Builds the message that `weave launch` and `weave join` print on success. It shows this host's
// overlay address and suggests another host to ping.

const TIMEOUT_MS = 10_000;
/**
 * How long to wait for the DNS records of other hosts. They normally arrive as soon as the first
 * peer connection is established.
 */
const OTHERS_TIMEOUT_MS = 3_000;

/**
 * Waits until this host has an overlay address, and returns a message that tells the user the
 * address. Returns null if the host is not configured to get an address automatically.
 */
export async function waitAndDescribeOverlayAddress({
  router,
  host,
}: Pick<CommandContext, 'router' | 'host'>): Promise<string | null> {
  const startedMs = host.nowMs();
  for (;;) {
    const { Router: mesh, WeaveNet: extras, DNS: dns } = await router.report();
    const { address = null, isPending = false } = extras?.ownAddress ?? {};
    if (address === null && !isPending) {
      return extras?.ownAddress?.error?.replace(/^this/, 'This') ?? null;
    }
    const hosts = extras?.hosts ?? [];
    const localHost = hosts.find(({ peer }) => peer === mesh.Name);
    const other = hosts.find((entry) => entry !== localHost);
    const waitedMs = host.nowMs() - startedMs;
    const isAlone = (mesh.Connections ?? []).every(({ State }) => State !== 'established');
    const knowsOthers = other !== undefined || isAlone || waitedMs > OTHERS_TIMEOUT_MS;
    const isOver = waitedMs > TIMEOUT_MS;
    if (address !== null && (localHost !== undefined || dns == null) && knowsOthers) {
      const name = localHost === undefined ? '' : `, ${dnsName(localHost)}`;
      const text = `This host is ${address}${name}.`;
      if (other === undefined) return text;
      // Suggest pinging the other host by name only if the name resolves on this host. Otherwise
      // fall back to its IP address.
      if ((await host.resolveIpv4(dnsName(other))) === other.address) {
        return `${text} Try: ${sh`ping ${dnsName(other)}`}`;
      }
      if (isOver) {
        return `${text} The names of other hosts do not resolve to their overlay addresses here. Try: ${sh`ping ${other.address}`}`;
      }
    }
    if (isOver) {
      return address === null
        ? "This host has no overlay address yet; 'weave status' will show it once it is assigned."
        : `This host is ${address}.`;
    }
    await host.sleep(POLL_MS);
  }
}

const dnsName = ({ hostname: name }: { readonly hostname: string }): string =>
  name.replace(/\.$/, '');

// Warns the user who is about to add hosts if this host's firewall would turn them away.

/** @param port The port on which the router accepts other hosts. */
export async function warnIfUnjoinable(
  port: number,
  { router, host, printNote }: CommandContext,
): Promise<void> {
  const probes = buildJoinProbes(port, host.inspector.underlayCidr());
  if (probes.length === 0) return;
  try {
    const packets = probes.map(({ packet }) => packet);
    const { verdicts } = await router.call(FirewallProbeEndpoints.probe, { packets });
    for (const problem of diagnoseFirewallDrops(probes, verdicts, host.inspector)) {
      printNote(formatProblemLines(problem, 'Warning').join('\n'));
    }
  } catch (error) {
    // The kernel cannot trace packets, which `weave doctor` reports.
    if (!(error instanceof ApiResponseError)) throw error;
  }
}
