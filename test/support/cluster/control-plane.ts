/**
 * The control plane of a test cluster. kubeadm generates its certificates, kubeconfigs, command
 * lines and API objects. The components run as plain processes instead of static pods, which saves
 * importing their images and needs no kubelet.
 */
import { cpSync, mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parse } from 'yaml';
import type { BackgroundProcess } from '../lab/lab.ts';
import type { RunResult } from '../shell.ts';
import { waitFor } from '../wait.ts';
import { ETCD_URL, initConfiguration, type KubeadmSettings, kubeProxyPatch } from './kubeadm.ts';

const START_LIMIT_MS = 120_000;
const CONFIG = '--config=/etc/kubernetes/kubeadm.yaml';

/** The machine that runs the control plane. */
export interface ControlPlaneHost {
  exec(argv: readonly string[]): Promise<RunResult>;
  start(argv: readonly string[], label: string): BackgroundProcess;
}

type Component = 'etcd' | `kube-${'apiserver' | 'controller-manager' | 'scheduler'}`;

export class ControlPlane {
  /** The directory that kubeadm and the components see as /etc/kubernetes. */
  readonly folder: string;
  readonly settings: KubeadmSettings;
  readonly #host: ControlPlaneHost;
  readonly #parts = new Map<Component, BackgroundProcess>();

  constructor(folder: string, host: ControlPlaneHost, settings: KubeadmSettings) {
    this.folder = folder;
    this.settings = settings;
    this.#host = host;
    mkdirSync(folder);
  }

  /** Starts all components. The first call also creates the cluster, as `kubeadm init` does. */
  async start(): Promise<void> {
    const isNew = this.#parts.size === 0;
    if (isNew) await this.#generateFiles();
    this.#startEtcd();
    await this.#startKubernetes();
    if (isNew) await this.#createObjects();
  }

  /** Runs one phase of `kubeadm init`, such as `addon coredns`. */
  async runPhase(phase: string): Promise<void> {
    await this.#run('kubeadm', 'init', 'phase', ...phase.split(' '), CONFIG);
  }

  async startApiServer(): Promise<void> {
    this.#startFromManifest('kube-apiserver');
    await waitFor('the API server', START_LIMIT_MS, () => this.#kubectl('get', '--raw', '/readyz'));
  }

  async stop(name: Component): Promise<void> {
    const part = this.#parts.get(name);
    // etcd must stop gracefully, so that it flushes its data.
    part?.kill(name === 'etcd' ? 'SIGTERM' : 'SIGKILL');
    await part?.ended;
  }

  async backUp(): Promise<void> {
    await this.#stopAll();
    cpSync(join(this.folder, 'etcd'), join(this.folder, 'backup'), { recursive: true });
    await this.start();
  }

  async restore(changes: number): Promise<void> {
    await this.#stopAll();
    rmSync(join(this.folder, 'etcd'), { recursive: true });
    renameSync(join(this.folder, 'backup'), join(this.folder, 'etcd'));
    this.#startEtcd();
    const script = `for (let i = 0; i < ${changes}; i += 1)
      await fetch('${ETCD_URL}/v3/kv/put', { method: 'POST', body: '{"key":"eA=="}' });`;
    await waitFor('the dummy keys to be written to etcd', START_LIMIT_MS, () =>
      this.#run(process.execPath, '--input-type=module', '-e', script),
    );
    await this.#startKubernetes();
  }

  async #generateFiles(): Promise<void> {
    const version = (await this.#run('kubeadm', 'version', '-o', 'short')).trim();
    writeFileSync(join(this.folder, 'kubeadm.yaml'), initConfiguration(this.settings, version));
    for (const phase of ['certs', 'kubeconfig', 'control-plane']) {
      await this.runPhase(`${phase} all`);
    }
  }

  async #createObjects(): Promise<void> {
    for (const phase of ['upload-config all', 'bootstrap-token', 'addon kube-proxy']) {
      await this.runPhase(phase);
    }
    await this.#kubectl('patch', 'daemonset', 'kube-proxy', '--patch', kubeProxyPatch());
  }

  #startEtcd(): void {
    this.#startPart('etcd', [
      ...['etcd', '--data-dir=/etc/kubernetes/etcd', '--listen-peer-urls=http://127.0.0.1:2380'],
      ...[`--listen-client-urls=${ETCD_URL}`, `--advertise-client-urls=${ETCD_URL}`],
      // On a node, etcd must survive a power failure.
      `--unsafe-no-fsync=${this.settings.nodeName === null}`,
    ]);
  }

  async #startKubernetes(): Promise<void> {
    await this.startApiServer();
    this.#startFromManifest('kube-controller-manager');
    this.#startFromManifest('kube-scheduler');
  }

  async #stopAll(): Promise<void> {
    for (const name of [...this.#parts.keys()].reverse()) await this.stop(name);
  }

  #startFromManifest(name: Component): void {
    const pod = parse(readFileSync(join(this.folder, `manifests/${name}.yaml`), 'utf8'));
    this.#startPart(name, pod.spec.containers[0].command);
  }

  #startPart(name: Component, argv: readonly string[]): void {
    const part = this.#host.start(this.#withFolder(argv), name);
    this.#parts.set(name, part);
    // The scheduler exits if a pod is recreated on another node while its watch is down. It expects
    // the kubelet to restart it.
    if (name !== 'kube-scheduler' || this.settings.nodeName !== null) return;
    void part.ended.then((code) => code === 1 && this.#startPart(name, argv));
  }

  #kubectl(...args: string[]): Promise<string> {
    const kubeconfig = '--kubeconfig=/etc/kubernetes/super-admin.conf';
    return this.#run('kubectl', kubeconfig, '--namespace=kube-system', ...args);
  }

  async #run(...argv: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.#host.exec(this.#withFolder(argv));
    if (code !== 0) throw new Error(`${argv.join(' ')} exited with ${code}: ${stderr}`);
    return stdout;
  }

  #withFolder(argv: readonly string[]): string[] {
    const script = 'mkdir -p /etc/kubernetes; mount --bind "$0" /etc/kubernetes; exec "$@"';
    return ['unshare', '--mount', 'sh', '-ec', script, this.folder, ...argv];
  }
}
