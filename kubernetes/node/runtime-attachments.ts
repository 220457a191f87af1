/**
 * The pods that the container runtime has attached to our network, when that is removed. libcni
 * keeps the configuration and the wishes of each. Once ours is gone, no runtime calls the plugins
 * after it for those pods again, and their rules would stay: portmap's send a port of the host to a
 * pod that no longer exists, also when another pod has that port under the next network.
 * Source: containernetworking/cni, libcni/api.go.
 */
import { readdir, readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { z } from 'zod';
import { PLUGIN_NAMES } from '../../api/cni-conflist.js';
import { errorText } from '../../core/errors.js';
import type { HostCommands } from './host-commands.js';

/** Of libcni, on the host. */
const CACHE_FOLDER = 'var/lib/cni/results';
const PORTMAP_CHAIN = 'CNI-HOSTPORT-';
/** Of its newer versions, where there is no iptables. */
const PORTMAP_TABLE = 'cni_hostport';
const FAMILIES = [
  ['iptables', 'ip'],
  ['ip6tables', 'ip6'],
] as const;
/** Plugins that ours or others call look for them there, too. */
const USUAL_FOLDERS = '/opt/cni/bin:/usr/lib/cni';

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
  netns: z.string().default(''),
  cniArgs: z.array(z.tuple([z.string(), z.string()])).nullish(),
  capabilityArgs: z.record(z.string(), z.unknown()).nullish(),
  result: z.unknown(),
});

/**
 * Has the plugins of our network give up all pods.
 * @param pluginFolder of the runtime, as mounted here.
 * @returns a sentence for each failure.
 */
export async function detachAll(host: HostCommands, pluginFolder: string): Promise<string[]> {
  if (!host.canRun) return [];
  const folder = join(host.root, CACHE_FOLDER);
  const faults: string[] = [];
  for (const name of await readdir(folder).catch(() => [])) {
    const path = join(folder, name);
    try {
      if (await detach(await readFile(path, 'utf8'), host, pluginFolder)) await rm(path);
    } catch (error) {
      faults.push(`${name}: ${errorText(error)}`);
    }
  }
  for (const [tool, family] of FAMILIES) {
    try {
      await removePortmapChains(tool, host);
      await removePortmapTable(family, host);
    } catch (error) {
      faults.push(`portmap: ${errorText(error)}`);
    }
  }
  return faults;
}

/** @returns false for a pod of another network. */
async function detach(text: string, host: HostCommands, pluginFolder: string): Promise<boolean> {
  const kept = cacheSchema.safeParse(JSON.parse(text));
  if (!kept.success) return false;
  const { config, containerId, ifName, netns, cniArgs, capabilityArgs, result } = kept.data;
  const list = listSchema.safeParse(JSON.parse(Buffer.from(config, 'base64').toString('utf8')));
  const isOurs = list.data?.plugins.some(({ type }) => type === PLUGIN_NAMES[0]);
  if (list.data === undefined || isOurs !== true) return false;
  const { cniVersion, name, plugins } = list.data;
  const env = {
    CNI_COMMAND: 'DEL',
    CNI_CONTAINERID: containerId,
    CNI_IFNAME: ifName,
    CNI_NETNS: netns,
    CNI_ARGS: (cniArgs ?? []).map((pair) => pair.join('=')).join(';'),
    CNI_PATH: USUAL_FOLDERS,
  };
  for (const { capabilities, ...plugin } of plugins.toReversed()) {
    const wishes = Object.entries(capabilityArgs ?? {}).filter(([one]) => capabilities[one]);
    const runtimeConfig = Object.fromEntries(wishes);
    const stdin = { ...plugin, cniVersion, name, runtimeConfig, prevResult: result };
    await host.runFile(join(pluginFolder, plugin.type), { env, stdin: JSON.stringify(stdin) });
  }
  return true;
}

/** portmap leaves the chains that all its pods share. They go unless some pod has a port. */
async function removePortmapChains(tool: string, host: HostCommands): Promise<void> {
  // Without the tool, portmap has made none.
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

async function removePortmapTable(family: string, host: HostCommands): Promise<void> {
  const table = [family, PORTMAP_TABLE];
  const listed = await host.run(['nft', 'list', 'table', ...table]).catch(() => 'dnat to');
  if (!listed.includes('dnat to')) await host.run(['nft', 'delete', 'table', ...table]);
}
