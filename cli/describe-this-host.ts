/** After a start: where this host is on the overlay, and with which other host to try it. */
import type { CommandContext } from './command-interface.js';

const TIMEOUT_MS = 10_000;
/** Names of other hosts come with the first connection, or not at all. */
const OTHERS_TIMEOUT_MS = 3_000;
const POLL_MS = 200;

/** @returns a sentence or two; null: this host is not to get an address by itself. */
export async function describeThisHost({
  router,
  host,
}: Pick<CommandContext, 'router' | 'host'>): Promise<string | null> {
  const startedMs = host.nowMs();
  for (;;) {
    const { Router: mesh, WeaveNet: extras, DNS: dns } = await router.report();
    const { Address: address = null, IsComing: isComing = false } = extras?.OwnAddress ?? {};
    if (address === null && !isComing) {
      return extras?.OwnAddress?.Fault?.replace(/^this/, 'This') ?? null;
    }
    const hosts = extras?.Hosts ?? [];
    const own = hosts.find(({ Peer }) => Peer === mesh.Name);
    const other = hosts.find((one) => one !== own);
    const waitedMs = host.nowMs() - startedMs;
    const isAlone = (mesh.Connections ?? []).every(({ State }) => State !== 'established');
    const knowsOthers = other !== undefined || isAlone || waitedMs > OTHERS_TIMEOUT_MS;
    const isOver = waitedMs > TIMEOUT_MS;
    if (address !== null && (own !== undefined || dns == null) && knowsOthers) {
      const name = own === undefined ? '' : `, ${nameOf(own)}`;
      const text = `This host is ${address}${name}.`;
      if (other === undefined) return text;
      // Only advice that works is any help.
      if ((await host.resolve(nameOf(other))) === other.Address) {
        return `${text} Try: ping ${nameOf(other)}`;
      }
      if (isOver) return `${text} Try: ping ${other.Address}`;
    }
    if (isOver) {
      return address === null
        ? "This host has no address on the overlay yet; 'weave status' shows it once there is one."
        : `This host is ${address}.`;
    }
    await host.sleep(POLL_MS);
  }
}

const nameOf = ({ Hostname: name }: { readonly Hostname: string }): string =>
  name.replace(/\.$/, '');
