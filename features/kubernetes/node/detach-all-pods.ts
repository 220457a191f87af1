/**
 * Detaches all pods when Weave Net is uninstalled, using the configuration and arguments that
 * libcni caches for each attachment. Once our CNI configuration is gone, the runtime never calls
 * the chained plugins for those pods again, so their rules would leak. A stale portmap rule would
 * keep forwarding a host port to a pod that no longer exists.
 */
import { rm } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { errorText, WeaveError } from '../../../lib/core/errors.ts';
import {
  type CachedAttachment,
  PORTMAP_CHAIN,
  PORTMAP_FAMILIES,
  PORTMAP_TABLE,
  readCachedAttachments,
} from './cni-cache.ts';
import type { HostCommandRunner } from './host-command-runner.ts';

/** The CNI_PATH in which plugins look for other plugins that they delegate to. */
const DEFAULT_CNI_PATH = '/opt/cni/bin:/usr/lib/cni';

/**
 * Detaches all pods when Weave Net is uninstalled, using the configuration and arguments that
 * libcni caches for each attachment.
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
