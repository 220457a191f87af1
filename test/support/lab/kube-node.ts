/** Runs the DaemonSet container's entry point on a lab host. */

import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { WEAVE } from '../bundles.ts';
import { projectRoot } from '../vectors.ts';
import type { Host } from './host.ts';
import type { BackgroundProcess } from './lab.ts';
import { MEMORY_TUNING_ENV } from './memory-tuning.ts';

const START_NODE = join(projectRoot, 'deploy/kubernetes/home/start-node.sh');
/** Directory in which the build links `weaver` and `weave`. */
const PROGRAMS = join(projectRoot, 'node_modules/.bin');

/**
 * Mounts private /var/lib and /run directories. Cleanup also touches the default state directory,
 * and each pod has its own volume in /run.
 */
const OWN_FOLDERS = `mount --bind "$1" /var/lib && mount --rbind /run/netns "$2/netns" &&
  mount --rbind "$2" /run && shift 2 && exec "$@"`;

import type { KubernetesApi } from '../fakes/kubernetes-api.ts';
import { waitFor } from '../wait.ts';

export const KUBE_PASSWORD = 'secret-of-the-node-test';

export class KubeNode {
  readonly root: string;
  readonly name: string;
  readonly host: Host;
  readonly #apiUrl: string;

  constructor(host: Host, name: string, apiUrl: string) {
    this.host = host;
    this.name = name;
    this.#apiUrl = apiUrl;
    this.root = join(host.folder, 'root');
    mkdirSync(join(this.root, 'credentials'), { recursive: true });
    mkdirSync(this.state);
    writeFileSync(join(this.root, 'credentials/token'), 'token-1\n');
    writeFileSync(join(this.root, 'plugin'), '#!/bin/sh\n');
  }

  /** The directory that is mounted as the node's /var/lib. */
  get state(): string {
    return join(this.host.folder, 'var-lib');
  }

  /**
   * Returns the readiness message of the pod with this label, or an empty string if there is none
   * yet.
   */
  readiness(label: string): string {
    const path = join(this.#runOf(label), 'ready/weave');
    return existsSync(path) ? (readFileSync(path, 'utf8').split('\n')[1] ?? '') : '';
  }

  #runOf(label: string): string {
    return join(this.host.folder, `run-${label}`);
  }

  start(env: Readonly<Record<string, string>>, ...argv: string[]): BackgroundProcess {
    const { host, root } = this;
    const label = env['LABEL'] ?? 'pod';
    const run = this.#runOf(label);
    for (const name of ['netns', 'ready']) mkdirSync(join(run, name), { recursive: true });
    const folders = ['unshare', '-m', 'sh', '-c', OWN_FOLDERS, 'sh', this.state, run];
    return host.lab.start(host.netns, [...folders, START_NODE, ...argv], {
      label: `kube-${this.name}-${label}`,
      cwd: host.folder,
      isRouter: true,
      env: {
        ...MEMORY_TUNING_ENV,
        PATH: `${PROGRAMS}:${process.env['PATH']}`,
        HOSTNAME: this.name,
        HOST_ROOT: root,
        DB_PREFIX: join(host.folder, 'db'),
        WEAVE_SOCKET: host.socketPath,
        WEAVE_PLUGIN: join(root, 'plugin'),
        // As in the manifest, a new cluster gets its password only from the Secret.
        ...(env['PASSWORD_SECRET'] === undefined ? { WEAVE_PASSWORD: KUBE_PASSWORD } : {}),
        EXTRA_ARGS: `--name ${host.name} --proc-path /proc`,
        IPALLOC_RANGE: '10.44.0.0/16',
        EXPECT_NPC: '0',
        KUBE_API: this.#apiUrl,
        KUBE_CREDENTIALS: join(root, 'credentials'),
        ...env,
      },
    });
  }

  /** Runs the `weave` CLI with the volumes of the pod with this label. Returns all its output. */
  async weaveInPod(label: string, ...args: string[]): Promise<string> {
    const { host } = this;
    const folders = [
      'unshare',
      '-m',
      'sh',
      '-c',
      OWN_FOLDERS,
      'sh',
      this.state,
      this.#runOf(label),
    ];
    const argv = [...folders, process.execPath, WEAVE, ...args];
    const env = { WEAVE_SOCKET: host.socketPath };
    const { stdout, stderr } = await host.lab.exec(host.netns, argv, { env });
    return stdout + stderr;
  }

  async bridgeAddress(): Promise<string> {
    const argv = ['ip', '-4', '-o', 'addr', 'show', 'dev', 'weave'];
    const { stdout } = await this.host.lab.exec(this.host.netns, argv);
    return /inet (\S+)/.exec(stdout)?.[1] ?? '';
  }

  has(path: string): boolean {
    return existsSync(join(this.root, path));
  }
}

/** Returns a background process's output so far. */
export const logOf = ({ logPath }: BackgroundProcess): string => readFileSync(logPath, 'utf8');

/** Waits for a pod's advice to start over, and makes the change that the printed command would. */
export async function followAdviceToStartOver(
  pod: BackgroundProcess,
  api: KubernetesApi,
): Promise<void> {
  const advice = /start over with 'kubectl .* configmap weave-net ([^=]+)=([^']+)'/;
  const [, key = '', value = ''] = await waitFor('the advice', 60_000, () =>
    advice.exec(logOf(pod)),
  );
  const [record] = api.list('configmaps') as [{ metadata: { name: string; annotations: object } }];
  const metadata = {
    ...record.metadata,
    annotations: { ...record.metadata.annotations, [key]: value },
  };
  api.put('configmaps', { ...record, metadata });
}
