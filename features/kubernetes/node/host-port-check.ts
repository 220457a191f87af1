/**
 * Finds pods whose host ports have lost their firewall rules. The portmap plugin installs those
 * rules only when a pod starts, and a firewall reload removes them. Each rule's comment contains
 * the pod's container ID. Source: containernetworking/plugins, plugins/meta/portmap.
 */
import { HOST_PORTS_LOST } from '../../../host/problems.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import {
  type CachedAttachment,
  PORTMAP_CHAIN,
  PORTMAP_FAMILIES,
  PORTMAP_TABLE,
  readCachedAttachments,
} from './cni-cache.ts';
import type { HostCommandRunner } from './host-command-runner.ts';

export class HostPortCheck {
  readonly #host: Pick<HostCommandRunner, 'root' | 'run'>;
  /** Maps each container that has host ports to whether the previous check found its rules. */
  #previous = new Map<string, boolean>();

  constructor(host: Pick<HostCommandRunner, 'root' | 'run'>) {
    this.#host = host;
  }

  /** Warns only if rules are missing twice in a row, because a stopping pod also lacks them. */
  async run(): Promise<Problem | null> {
    const previous = this.#previous;
    this.#previous = new Map();
    const pods = (await readCachedAttachments(this.#host.root)).filter(hasHostPorts);
    if (pods.length === 0) return null;
    const rules = await this.#listRules();
    const hasIptables = (await this.#tryRun('iptables', '--version')) !== null;
    const lost: string[] = [];
    for (const { containerId: id, netns, cniArgs } of pods) {
      const hasRules = rules.includes(id);
      // A distribution such as k3s may bring its own iptables, whose rules cannot be listed here.
      if (hasRules || hasIptables || previous.has(id)) this.#previous.set(id, hasRules);
      if (hasRules || previous.get(id) !== false) continue;
      // The cache also lists pods from before a reboot. A pod whose namespace is unknown may be
      // running, so it is reported.
      if (netns !== '' && (await this.#tryRun('test', '-e', netns)) === null) continue;
      const args = new Map(cniArgs);
      lost.push(`${args.get('K8S_POD_NAMESPACE')}/${args.get('K8S_POD_NAME')}`);
    }
    if (lost.length === 0) return null;
    const text = `a firewall reload or flush removed the host ports of these pods: ${lost.join(', ')}`;
    const fix =
      'recreate those pods, because the portmap plugin adds its rules only when a pod starts';
    return HOST_PORTS_LOST.create('pods/host ports', text, fix);
  }

  async #listRules(): Promise<string> {
    const listings = PORTMAP_FAMILIES.flatMap(([tool, family]) => [
      this.#tryRun(tool, '-w', '-t', 'nat', '-S', `${PORTMAP_CHAIN}DNAT`),
      this.#tryRun('nft', 'list', 'table', family, PORTMAP_TABLE),
    ]);
    return (await Promise.all(listings)).join('\n');
  }

  #tryRun(...argv: string[]): Promise<string | null> {
    return this.#host.run(argv).catch(() => null);
  }
}

function hasHostPorts({ plugins, capabilityArgs }: CachedAttachment): boolean {
  const mappings = capabilityArgs?.['portMappings'];
  const isSupported = plugins.some((plugin) => plugin.type === 'portmap');
  return isSupported && Array.isArray(mappings) && mappings.length > 0;
}
