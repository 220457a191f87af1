/**
 * Builds the message that `weave launch` and `weave join` print on success. It shows this host's
 * overlay address and suggests another host to ping.
 */
import { sh } from '../lib/core/shell.ts';
import type { CommandContext } from './command-interface.ts';

const POLL_MS = 50;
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
    const report = await router.report();
    const { address = null, isPending = false } = report.ownAddress ?? {};
    if (address === null && !isPending) {
      return report.ownAddress?.error?.replace(/^this/, 'This') ?? null;
    }
    const hosts = report.hosts ?? [];
    const localHost = hosts.find(({ peer }) => peer === report.localPeer);
    const other = hosts.find((entry) => entry !== localHost);
    const waitedMs = host.nowMs() - startedMs;
    const isAlone = report.connections.every(({ state }) => state !== 'established');
    const knowsOthers = other !== undefined || isAlone || waitedMs > OTHERS_TIMEOUT_MS;
    const isOver = waitedMs > TIMEOUT_MS;
    if (address !== null && (localHost !== undefined || report.dns == null) && knowsOthers) {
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
