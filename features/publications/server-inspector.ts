/** Answers the questions to the server of a publication, and sends the inside probes. */
import { MARKS } from '../../host/firewall/layout.ts';
import { isConntrackFull } from '../../host/linux/kernel-table-monitor.ts';
import { listMeshSourcePorts } from '../../host/linux/underlay-routes.ts';
import { type Family, isLoopbackIp } from '../../lib/core/ip.ts';
import type { MemberContext } from './context.ts';
import { isOnPorts, type Listener, readListeners } from './listeners.ts';
import { type ProbeResult, probePort } from './probe-port.ts';
import type { Ports, Publication } from './publication.ts';
import type { ServerState } from './publication-channel.ts';
import type { PublicationService } from './publication-service.ts';

export class ServerInspector {
  readonly #context: MemberContext;
  readonly #service: PublicationService;
  /** The running probes, which questions share: at most one per publication and family. */
  readonly #probes = new Map<string, Promise<ProbeResult>>();

  constructor(context: MemberContext, service: PublicationService) {
    this.#context = context;
    this.#service = service;
  }

  async inspect(publications: readonly Publication[], shouldProbe: boolean) {
    const { netns } = this.#context.hostDeps;
    const service = this.#service;
    // A failure shows as a publication that is not applied, and is reported by its host.
    await service.commit().catch(() => {});
    const counter = service.readCounters();
    const isFull = isConntrackFull(netns.readTableUsage(netns.host));
    const unapplied = publications.filter(({ text }) => !service.isApplied(text));
    const listeners = readListeners(
      netns.host,
      unapplied.map(({ server }) => server.ports),
    );
    const ipv6 = service.ipv6Forwarding.describe();
    const inspectOne = async (publication: Publication): Promise<ServerState> => {
      const { ports } = publication.server;
      const inFamily = async (family: Family) => ({
        arrived: counter(family, ports, 'arrived'),
        forwarded: counter(family, ports, 'forwarded'),
        probe: shouldProbe ? await this.#probe(publication, family) : undefined,
      });
      const isApplied = service.isApplied(publication.text);
      const hasIpv6 = publication.isDualStack && ipv6 !== 'no-address';
      const [state4, state6] = await Promise.all([inFamily(4), hasIpv6 ? inFamily(6) : null]);
      return {
        ...{ ...state4, isApplied, isFull },
        usedPort: isApplied ? null : this.#findUsedPort(ports, listeners),
        ...(state6 && { ipv6: { ...state6, isForwarding: ipv6 === 'forwarding' } }),
      };
    };
    return await Promise.all(publications.map(inspectOne));
  }

  #probe({ text, target }: Publication, family: Family): Promise<ProbeResult> | undefined {
    const served = this.#service.listServed(family).find((each) => each.text === text);
    if (served === undefined) return undefined;
    const key = `${family} ${text}`;
    return this.#probes.getOrInsertComputed(key, () =>
      probePort(served.to, target.ports, MARKS.publicationProbe).finally(() =>
        this.#probes.delete(key),
      ),
    );
  }

  /** Returns a port on which a program or the router can be reached from outside, if any. */
  #findUsedPort(ports: Ports, listeners: readonly Listener[]): number | null {
    const used = listeners
      .filter((each) => isOnPorts(each, ports) && !isLoopbackIp(each.address))
      .map(({ port }) => ({ first: port, last: port }));
    const clash = [...listMeshSourcePorts(this.#context.config.port), ...used].find(
      (range) => range.first <= ports.last && ports.first <= range.last,
    );
    return clash === undefined ? null : Math.max(clash.first, ports.first);
  }
}
