/**
 * Reads the files in which container runtimes cache each CNI ADD, in order to check and to
 * remove the firewall rules that chained plugins have installed for pods.
 * Source: containernetworking/cni, libcni/api.go.
 */
import { readdir, rm } from 'node:fs/promises';
import { basename, join } from 'node:path';
import * as z from 'zod';
import { HOST_PORTS_LOST } from '../../../host/problems.js';
import { CNI_PLUGIN_NAMES } from '../../../lib/api/host-resource-names.js';
import { errorText, WeaveError } from '../../../lib/core/errors.js';
import { readTextIfExists } from '../../../lib/core/io/tolerant-read.js';
import type { Problem } from '../../../lib/core/problem.js';
import { parseJsonOrNull } from '../../../lib/core/untrusted-text.js';
import type { HostCommandRunner } from './host-command-runner.js';

const CACHE_DIRECTORY = 'var/lib/cni/results';
const PORTMAP_CHAIN = 'CNI-HOSTPORT-';
/** The nftables table that newer versions of portmap use on hosts without iptables. */
const PORTMAP_TABLE = 'cni_hostport';
const PORTMAP_FAMILIES = [
  ['iptables', 'ip'],
  ['ip6tables', 'ip6'],
] as const;
/** The CNI_PATH in which plugins look for other plugins that they delegate to. */
const DEFAULT_CNI_PATH = '/opt/cni/bin:/usr/lib/cni';

const pluginSchema = z.looseObject({
  type: z.string(),
  capabilities: z.record(z.string(), z.boolean()).default({}),
});
const listSchema = z.object({
  cniVersion: z.string(),
  name: z.string(),
  plugins: z.array(pluginSchema),
});
const cacheSchema = z.object({
  containerId: z.string(),
  ifName: z.string(),
  config: z.string(),
  /** Missing before libcni 1.2, which includes containerd 1.6 and 1.7. */
  netns: z.string().default(''),
  cniArgs: z.array(z.tuple([z.string(), z.string()])).nullish(),
  capabilityArgs: z.record(z.string(), z.unknown()).nullish(),
  result: z.unknown(),
});
const resultSchema = z.object({
  interfaces: z.array(z.object({ sandbox: z.string().optional() })),
});

/** One pod interface on the Weave network, with its CNI configuration and the path of its file. */
type CachedAttachment = z.infer<typeof cacheSchema> &
  z.infer<typeof listSchema> & { readonly path: string };

/**
 * Returns the attachments whose configuration uses Weave Net. Skips files that are invalid, or that
 * the runtime has just removed.
 * @param hostRoot The path of the host's root directory.
 */
export async function readCachedAttachments(hostRoot: string): Promise<CachedAttachment[]> {
  const directory = join(hostRoot, CACHE_DIRECTORY);
  const attachments: CachedAttachment[] = [];
  for (const name of await readdir(directory).catch(() => [])) {
    const path = join(directory, name);
    const cached = cacheSchema.safeParse(parseJsonOrNull(readTextIfExists(path) ?? '')).data;
    const config = Buffer.from(cached?.config ?? '', 'base64').toString('utf8');
    const list = listSchema.safeParse(parseJsonOrNull(config)).data;
    if (!cached || !list?.plugins.some(({ type }) => type === CNI_PLUGIN_NAMES[0])) continue;
    const inner = resultSchema.safeParse(cached.result).data?.interfaces.find((end) => end.sandbox);
    attachments.push({ ...cached, ...list, path, netns: inner?.sandbox ?? cached.netns });
  }
  return attachments;
}

/**
 * Finds pods whose host ports have lost their firewall rules. The portmap plugin installs those
 * rules only when a pod starts, and a firewall reload removes them. Each rule's comment contains
 * the pod's container ID. Source: containernetworking/plugins, plugins/meta/portmap.
 */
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

/**
 * Detaches all pods when Weave Net is uninstalled, using the configuration and arguments that
 * libcni caches for each attachment. Once our CNI configuration is gone, the runtime never calls
 * the chained plugins for those pods again, so their rules would leak. A stale portmap rule would
 * keep forwarding a host port to a pod that no longer exists.
 * @param pluginDirectory The runtime's CNI plugin directory, as mounted in this container.
 * @throws {WeaveError} `uninstall-incomplete`, with every failure.
 */
export async function detachAllPods(
  host: HostCommandRunner,
  pluginDirectory: string,
): Promise<void> {
  if (!host.canRun) return;
  const errors: string[] = [];
  for (const attachment of await readCachedAttachments(host.root)) {
    try {
      await detach(attachment, host, pluginDirectory);
      await rm(attachment.path);
    } catch (error) {
      errors.push(`${basename(attachment.path)}: ${errorText(error)}`);
    }
  }
  for (const [tool, family] of PORTMAP_FAMILIES) {
    try {
      await removePortmapChains(tool, host);
      await removePortmapTable(family, host);
    } catch (error) {
      errors.push(`portmap: ${errorText(error)}`);
    }
  }
  if (errors.length === 0) return;
  throw new WeaveError(
    'uninstall-incomplete',
    `failed to remove the firewall rules of pods (${errors.join('; ')}); fix the cause, or reboot the node to clear the rules`,
  );
}

async function detach(
  attachment: CachedAttachment,
  host: HostCommandRunner,
  pluginDirectory: string,
): Promise<void> {
  const { containerId, ifName, netns, cniArgs, capabilityArgs, result } = attachment;
  const { cniVersion, name, plugins } = attachment;
  const env = {
    CNI_COMMAND: 'DEL',
    CNI_CONTAINERID: containerId,
    CNI_IFNAME: ifName,
    CNI_NETNS: netns,
    CNI_ARGS: (cniArgs ?? []).map((pair) => pair.join('=')).join(';'),
    CNI_PATH: DEFAULT_CNI_PATH,
  };
  for (const { capabilities, ...plugin } of plugins.toReversed()) {
    const capabilityValues = Object.entries(capabilityArgs ?? {}).filter(
      ([capability]) => capabilities[capability],
    );
    const runtimeConfig = Object.fromEntries(capabilityValues);
    const stdin = { ...plugin, cniVersion, name, runtimeConfig, prevResult: result };
    await host.runFile(join(pluginDirectory, plugin.type), { env, stdin: JSON.stringify(stdin) });
  }
}

/**
 * Deletes the iptables chains that the `portmap` CNI plugin creates and never removes. The chains
 * are kept if any pod still has a host port mapping.
 */
async function removePortmapChains(tool: string, host: HostCommandRunner): Promise<void> {
  // If the iptables tools are not installed, portmap cannot have created any chains.
  const saved = await host.run([`${tool}-save`, '-t', 'nat']).catch(() => '');
  const lines = saved.split('\n').filter((line) => line.includes(PORTMAP_CHAIN));
  const chains = lines.flatMap((line) => /^:(\S+)/.exec(line)?.[1] ?? []);
  if (chains.length === 0 || lines.some((line) => line.startsWith(`-A ${PORTMAP_CHAIN}DNAT `))) {
    return;
  }
  const rules = lines.filter((line) => /^-A (?!CNI-HOSTPORT-)/.test(line));
  const script = [
    '*nat',
    ...rules.map((rule) => rule.replace('-A', '-D')),
    ...chains.map((chain) => `-F ${chain}`),
    ...chains.map((chain) => `-X ${chain}`),
    'COMMIT\n',
  ];
  await host.run([`${tool}-restore`, '--noflush'], { stdin: script.join('\n') });
}

async function removePortmapTable(family: string, host: HostCommandRunner): Promise<void> {
  const table = [family, PORTMAP_TABLE];
  const listed = await host.run(['nft', 'list', 'table', ...table]).catch(() => 'dnat to');
  if (!listed.includes('dnat to')) await host.run(['nft', 'delete', 'table', ...table]);
}
