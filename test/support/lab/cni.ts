/** Minimal CNI runtime that invokes plugins for lab pods according to the CNI specification. */

import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { assertDeclared } from '../../runner/declarations.ts';
import { DIST } from '../bundles.ts';
import { run } from '../shell.ts';
import type { Host } from './host.ts';

export const WEAVE_NET = join(DIST, 'workloads/cni/plugin/weave-net.cjs');
/** Directory where Debian's containernetworking-plugins package installs its plugins. */
export const DEBIAN_PLUGINS = '/usr/lib/cni';
const CALL_TIMEOUT_MS = 120_000;

export interface CniResult {
  readonly cniVersion?: string;
  readonly interfaces?: readonly { readonly name: string; readonly mac: string }[];
  readonly ips?: readonly {
    readonly address: string;
    readonly gateway?: string;
    readonly interface?: number;
  }[];
  readonly ip4?: { readonly ip: string };
  readonly routes?: readonly { readonly dst: string; readonly gw?: string }[];
  readonly code?: number;
  readonly msg?: string;
  readonly details?: string;
}

export interface CniResponse {
  readonly exitCode: number;
  /** The plugin's parsed output, or null if it printed nothing. */
  readonly result: CniResult | null;
}

/** A pod's container ID and network namespace. */
export interface Pod {
  readonly id: string;
  readonly netns: string;
}

function environment(host: Host, command: string, pod: Pod | null): Record<string, string> {
  const attachment: Record<string, string> =
    pod === null
      ? {}
      : {
          CNI_CONTAINERID: pod.id,
          CNI_NETNS: `/run/netns/${pod.netns}`,
          CNI_IFNAME: 'eth0',
        };
  return {
    CNI_COMMAND: command,
    CNI_PATH: DEBIAN_PLUGINS,
    WEAVE_SOCKET: host.socketPath,
    WEAVE_CNI_STATE: join(host.folder, 'cni'),
    ...attachment,
  };
}

export class CniRuntime {
  readonly #host: Host;
  readonly #argv: readonly string[];

  /** Creates a runtime for the host. `argv` is the command that starts the plugin. */
  constructor(host: Host, argv: readonly string[] = [process.execPath, WEAVE_NET]) {
    this.#host = host;
    this.#argv = argv;
  }

  pod(label: string): Pod {
    const netns = this.#host.lab.addNetns(label);
    return { id: `${label}-id`, netns };
  }

  /** Invokes the plugin. `config` is merged into a minimal network configuration. */
  async call(
    command: string,
    pod: Pod | null,
    config: Readonly<Record<string, unknown>> = {},
    env: Readonly<Record<string, string>> = {},
  ): Promise<CniResponse> {
    const result = await run(this.#argv, {
      input: JSON.stringify({ cniVersion: '1.1.0', name: 'weave', type: 'weave-net', ...config }),
      env: { ...environment(this.#host, command, pod), ...env },
      timeoutMs: CALL_TIMEOUT_MS,
    });
    const text = result.stdout.trim();
    return {
      exitCode: result.code ?? -1,
      result: text === '' ? null : (JSON.parse(text) as CniResult),
    };
  }

  /** Invokes the plugin and throws if it fails. */
  async ok(
    command: string,
    pod: Pod | null,
    config: Readonly<Record<string, unknown>> = {},
  ): Promise<CniResult> {
    const { exitCode, result } = await this.call(command, pod, config);
    if (exitCode !== 0) throw new Error(`${command}: ${exitCode} ${JSON.stringify(result)}`);
    return result ?? {};
  }
}

/** Returns the first IP address in a CNI result, without its prefix length. */
export const addressOf = (result: CniResult): string =>
  (result.ips?.[0]?.address ?? result.ip4?.ip ?? '').split('/')[0] as string;

/** One entry in the `plugins` list of a network configuration. */
export interface ChainedPlugin {
  readonly type: string;
  readonly capabilities?: Readonly<Record<string, boolean>>;
  readonly [key: string]: unknown;
}

/**
 * Runs a plugin chain in a host's network namespace, as described in section 3 of the CNI
 * specification.
 */
export class CniChain {
  readonly #host: Host;
  readonly #plugins: readonly ChainedPlugin[];
  /** The ADD result for each pod, keyed by container ID. */
  readonly #results = new Map<string, CniResult>();

  constructor(host: Host, plugins: readonly ChainedPlugin[]) {
    this.#host = host;
    this.#plugins = plugins;
  }

  /** Paths of the third-party plugins in the chain that are not installed. */
  get missing(): string[] {
    assertDeclared('cni-plugins');
    const others = this.#plugins.filter(({ type }) => type !== 'weave-net');
    const files = others.map(({ type }) => join(DEBIAN_PLUGINS, type));
    return files.filter((file) => !existsSync(file));
  }

  /** Runs ADD on each plugin and returns the final result. Throws if a plugin fails. */
  async add(pod: Pod, runtimeArgs: Readonly<Record<string, unknown>> = {}): Promise<CniResult> {
    let result: CniResult | undefined;
    for (const plugin of this.#plugins) {
      result = (await this.#run('ADD', pod, plugin, runtimeArgs, result)) ?? undefined;
    }
    this.#results.set(pod.id, result as CniResult);
    return result as CniResult;
  }

  async check(pod: Pod, runtimeArgs: Readonly<Record<string, unknown>> = {}): Promise<void> {
    for (const plugin of this.#plugins) {
      await this.#run('CHECK', pod, plugin, runtimeArgs, this.#results.get(pod.id));
    }
  }

  async del(pod: Pod, runtimeArgs: Readonly<Record<string, unknown>> = {}): Promise<void> {
    for (const plugin of this.#plugins.toReversed()) {
      await this.#run('DEL', pod, plugin, runtimeArgs, this.#results.get(pod.id));
    }
  }

  /** Returns the name and contents of the cache file that libcni would write for the pod. */
  cacheOf(pod: Pod, runtimeArgs: Readonly<Record<string, unknown>>): readonly [string, string] {
    const config = { cniVersion: '1.0.0', name: 'weave', plugins: this.#plugins };
    const kept = {
      kind: 'cniCacheV1',
      containerId: pod.id,
      ifName: 'eth0',
      networkName: 'weave',
      config: Buffer.from(JSON.stringify(config)).toString('base64'),
      netns: `/run/netns/${pod.netns}`,
      cniArgs: [['K8S_POD_NAME', 'a']],
      capabilityArgs: runtimeArgs,
      result: this.#results.get(pod.id),
    };
    return [`weave-${pod.id}-eth0`, JSON.stringify(kept)];
  }

  async #run(
    command: string,
    pod: Pod,
    { capabilities = {}, ...plugin }: ChainedPlugin,
    runtimeArgs: Readonly<Record<string, unknown>>,
    prevResult: CniResult | undefined,
  ): Promise<CniResult | null> {
    const { lab, netns } = this.#host;
    const granted = Object.entries(runtimeArgs).filter(([name]) => capabilities[name] === true);
    const config = {
      cniVersion: '1.0.0',
      name: 'weave',
      ...plugin,
      ...(granted.length === 0 ? {} : { runtimeConfig: Object.fromEntries(granted) }),
      ...(prevResult === undefined ? {} : { prevResult }),
    };
    const isWeave = plugin.type === 'weave-net';
    const program = join(DEBIAN_PLUGINS, plugin.type);
    const argv = isWeave ? [process.execPath, WEAVE_NET] : [program];
    const { code, stdout, stderr } = await lab.exec(netns, argv, {
      input: JSON.stringify(config),
      env: environment(this.#host, command, pod),
      timeoutMs: CALL_TIMEOUT_MS,
    });
    if (code !== 0) throw new Error(`${plugin.type} ${command}: ${code} ${stdout}${stderr}`);
    return stdout.trim() === '' ? null : (JSON.parse(stdout) as CniResult);
  }
}
