/**
 * A Kubernetes node that runs containerd and the kubelet in its own network, PID, mount and
 * UTS namespaces. State that survives a reboot is stored in the node's directory.
 */
import {
  appendFileSync,
  copyFileSync,
  cpSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { basename, dirname, join } from 'node:path';
import type { Ip } from '../../../lib/core/ip.ts';
import type { BackgroundProcess, Lab } from '../lab/lab.ts';
import { type RunOptions, type RunResult, run, runSync } from '../shell.ts';
import { waitFor } from '../wait.ts';
import type { ControlPlane } from './control-plane.ts';
import { PAUSE_IMAGE } from './images.ts';
import { joinConfiguration, KUBE_PROXY_EDITS } from './kubeadm.ts';
import { GATEWAY_NUMBER, type Lan } from './networks.ts';
import { type Programs, REFERENCE_PLUGINS, searchPath } from './programs.ts';

export interface NodeOptions {
  readonly name: string;
  /** Host number, used as the last part of the node's addresses. */
  readonly number: number;
  readonly lan: Lan;
  readonly controlPlane: ControlPlane;
  readonly images: readonly string[];
  readonly proxyMode: 'iptables' | 'nftables';
  /**
   * Whether to mimic a k3d node, which has no machine ID, shared mounts or CNI plugins. Its
   * containerd also uses a non-standard plugin directory, as on Debian.
   */
  readonly isBare: boolean;
  /** Whether NRI is disabled, so that the container runtime does not report pod starts. */
  readonly isSilent: boolean;
  /** Whether /var/lib/weave is a 4 MB tmpfs, which is lost on reboot. */
  readonly hasSmallDisk: boolean;
}

/** The node's persistent directories. Maps each subdirectory of `#folder` to its mount point. */
const DISK: Readonly<Record<string, string>> = {
  kubernetes: '/etc/kubernetes',
  kubelet: '/var/lib/kubelet',
  containerd: '/var/lib/containerd',
  weave: '/var/lib/weave',
  cni: '/etc/cni',
  plugins: '/opt/cni',
  attachments: '/var/lib/cni',
  logs: '/var/log/pods',
  'container-logs': '/var/log/containers',
};
const START_LIMIT_MS = 60_000;
/** Messages that containerd logs, in either order, once it has started. */
const RUNTIME_STARTED = ['Start streaming server', 'successfully booted'];
/** The files that `kubeadm join` and the kubelet's TLS bootstrap leave on a node. */
const JOINED = {
  kubeconfig: '/etc/kubernetes/kubelet.conf',
  ca: '/etc/kubernetes/pki',
  keys: '/var/lib/kubelet/pki',
  config: '/var/lib/kubelet/config.yaml',
  flags: '/var/lib/kubelet/kubeadm-flags.env',
};
/** The sysctls that the kubelet sets and that belong to no namespace. Nodes get copies of them. */
const MACHINE_SYSCTLS = [
  ...['vm/overcommit_memory', 'vm/panic_on_oom', 'kernel/panic', 'kernel/panic_on_oops'],
  ...['kernel/keys/root_maxkeys', 'kernel/keys/root_maxbytes'],
];

export class ClusterNode {
  readonly name: string;
  /** The node's addresses, one per IP family. Behind NAT, this is its private address. */
  readonly addresses: readonly Ip[];
  readonly #lab: Lab;
  readonly #programs: Programs;
  readonly #options: NodeOptions;
  readonly #folder: string;
  readonly #parts = new Map<string, BackgroundProcess>();
  /** Paths of the node's cgroups, one per hierarchy. */
  readonly #cgroups: string[] = [];
  #netns = '';
  #pid = 0;
  /** The name under which the kubelet registers. */
  #nodeName: string;

  constructor(lab: Lab, programs: Programs, options: NodeOptions) {
    this.#lab = lab;
    this.#programs = programs;
    this.#options = options;
    this.name = options.name;
    this.#nodeName = options.name;
    this.addresses = options.lan.networks.map((network) => network.host(options.number));
    this.#folder = join(lab.folder, options.name);
    this.#fillDisk();
    this.#addCgroups();
    lab.watchForCrashes(this.path('/var/log/pods'));
    writeFileSync(join(this.#folder, 'containerd.toml'), containerdSettings(options));
  }

  #fillDisk(): void {
    for (const name of [...Object.keys(DISK), 'plugins/bin', 'kubernetes/manifests']) {
      mkdirSync(join(this.#folder, name), { recursive: true });
    }
    // Install the plugins that the kubernetes-cni package would provide.
    for (const name of this.#options.isBare ? [] : REFERENCE_PLUGINS) {
      copyFileSync(this.#programs[name], join(this.#folder, 'plugins/bin', name));
    }
    const machineId = readFileSync('/proc/sys/kernel/random/uuid', 'utf8').replaceAll('-', '');
    writeFileSync(join(this.#folder, 'machine-id'), this.#options.isBare ? '' : machineId);
  }

  /** The node's address in the cluster's primary IP family. */
  get address(): Ip {
    return this.addresses[0] as Ip;
  }

  /**
   * Translates a persistent path on the node, such as `/etc/cni/net.d`, to a path on the test
   * machine.
   */
  path(path: string): string {
    const entry = Object.entries(DISK).find(([, target]) => path.startsWith(target));
    if (entry === undefined) throw new Error(`${path} is not on the disk of ${this.name}`);
    return join(this.#folder, entry[0], path.slice(entry[1].length));
  }

  /**
   * Boots the node and starts containerd and the kubelet. A new or replaced machine
   * runs `kubeadm join`, which needs the API server and fails if a Node with this name is Ready.
   * @param holdsProxy Whether kube-proxy's pod waits until the test calls `configureProxy`.
   */
  async boot({ holdsProxy = false } = {}): Promise<void> {
    await this.#bootWithoutKubelet();
    if (!holdsProxy) await this.configureProxy();
    if (existsSync(this.path(JOINED.kubeconfig))) this.startPart('kubelet');
    else await this.#join();
  }

  async #join(): Promise<void> {
    const { controlPlane } = this.#options;
    const file = join(this.#folder, 'join.yaml');
    writeFileSync(file, joinConfiguration(controlPlane.settings));
    const kubeadm = this.start(['kubeadm', 'join', `--config=${file}`], 'kubeadm');
    const log = (): string => readFileSync(kubeadm.logPath, 'utf8');
    const offset = log().length;
    // Stand in for systemd, which kubeadm asks to start the kubelet.
    await waitFor(`kubeadm on ${this.name}`, START_LIMIT_MS, () => {
      return !kubeadm.running() || log().includes('Starting the kubelet', offset);
    });
    if (kubeadm.running()) this.startPart('kubelet');
    if ((await kubeadm.ended) !== 0) throw new Error(`${this.name} cannot join: ${log()}`);
    if (this.#hasControlPlane) await controlPlane.runPhase('mark-control-plane');
  }

  get #hasControlPlane(): boolean {
    return this.#options.controlPlane.settings.nodeName === this.name;
  }

  async #bootWithoutKubelet(): Promise<void> {
    this.#connect();
    const ready = join(this.#folder, 'ready');
    writeFileSync(ready, '');
    writeFileSync(join(this.#folder, 'init.sh'), this.#initScript(ready));
    const unshare = ['unshare', '--mount', '--uts', '--ipc', '--pid', '--fork', '--kill-child'];
    const argv = [...unshare, '--propagation', 'private', 'sh', join(this.#folder, 'init.sh')];
    const host = this.#lab.start(this.#netns, argv, { label: this.name });
    this.#parts.set('host', host);
    this.#pid = await waitFor(`the init process of ${this.name}`, START_LIMIT_MS, () => {
      if (!host.running()) return -1;
      if (readFileSync(ready, 'utf8') === '') return null;
      const children = readFileSync(`/proc/${host.pid}/task/${host.pid}/children`, 'utf8');
      return Number.parseInt(children, 10);
    });
    if (this.#pid < 0) throw new Error(`${this.name} did not start: ${readFileSync(host.logPath)}`);
    const { controlPlane } = this.#options;
    if (this.#hasControlPlane) await controlPlane.start();
    await this.#startRuntime();
  }

  /** Lets kube-proxy start, and replaces fields of its configuration at its next start. */
  async configureProxy(fields: Readonly<Record<string, string>> = {}): Promise<void> {
    const edits = Object.entries({ mode: this.#options.proxyMode, ...fields }).map(
      ([name, value]) => `s|^${name}:.*|${name}: ${value}|\n`,
    );
    await this.exec(['tee', KUBE_PROXY_EDITS], { input: edits.join('') });
  }

  /** Waits until kube-proxy has installed the rule that leads to the API server. */
  async waitProxyRules(): Promise<void> {
    const isNft = this.#options.proxyMode === 'nftables';
    const list = isNft ? 'nft list ruleset' : 'iptables-save -t nat; ip6tables-save -t nat';
    await waitFor(
      `kube-proxy's rules on ${this.name}`,
      START_LIMIT_MS,
      async () => (await this.exec(['sh', '-c', list])).stdout.includes('default/kubernetes'),
      200,
    );
  }

  /** Boots this machine with another node's name and credentials, without starting the kubelet. */
  async bootAs(other: ClusterNode): Promise<void> {
    this.#nodeName = other.name;
    for (const path of Object.values(JOINED)) {
      cpSync(other.path(path), this.path(path), { recursive: true, verbatimSymlinks: true });
    }
    await this.#bootWithoutKubelet();
    await this.configureProxy();
  }

  /** Simulates a power failure. */
  async powerOff(): Promise<void> {
    const host = this.#parts.get('host');
    host?.kill('SIGKILL');
    await host?.ended;
    this.#parts.clear();
    // Delete the veth explicitly, because the kernel cleans up a deleted namespace asynchronously.
    this.#lab.ip(this.#options.lan.netns, [`link del ${this.name}`]);
    this.#lab.removeNetns(this.#netns);
    // Remove stale cgroups, because the kubelet spends three seconds on each dead container.
    for (const folder of this.#cgroups) {
      await waitFor(`the containers on ${this.name} to exit`, START_LIMIT_MS, () => {
        for (const child of subfolders(folder)) removeFolders(child);
        return subfolders(folder).length === 0;
      });
    }
  }

  /** Wipes the disk to simulate a new machine with the same name. The node must be powered off. */
  replace(): void {
    for (const name of Object.keys(DISK)) {
      for (const entry of readdirSync(join(this.#folder, name))) {
        rmSync(join(this.#folder, name, entry), { recursive: true, force: true });
      }
    }
    rmSync(join(this.#folder, 'imported'), { force: true });
    this.#fillDisk();
  }

  /** @param args Additional flags, which take precedence. They do not survive a reboot. */
  startPart(name: 'kubelet', args: readonly string[] = []): void {
    const own = this.#kubeletArgs();
    const common = [`--hostname-override=${this.#nodeName}`, '--v=1'];
    this.#parts.set(name, this.start([this.#programs[name], ...own, ...common, ...args], name));
  }

  /** Returns the flags of kubeadm's systemd unit, and those that differ between machines. */
  #kubeletArgs(): string[] {
    const [, flags = ''] = /"(.*)"/.exec(readFileSync(this.path(JOINED.flags), 'utf8')) ?? [];
    return [
      '--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf',
      ...[`--kubeconfig=${JOINED.kubeconfig}`, `--config=${JOINED.config}`],
      ...flags.split(' ').filter(Boolean),
      ...[`--node-ip=${this.addresses}`, `--cgroup-root=${this.#cgroupRoot}`],
    ];
  }

  get #cgroupRoot(): string {
    return `/${basename(this.#lab.folder)}-${this.name}`;
  }

  stopPart(name: 'kubelet'): void {
    this.#parts.get(name)?.kill('SIGTERM');
  }

  /** Runs a command on the node and waits for it to exit. */
  exec(argv: readonly string[], options: RunOptions = {}): Promise<RunResult> {
    const env = { PATH: searchPath(), ...options.env };
    return run([...this.#enter(), ...argv], { ...options, env });
  }

  /**
   * Starts a background process on the node. The process is killed when its nsenter parent exits.
   */
  start(argv: readonly string[], label: string): BackgroundProcess {
    const bound = ['setpriv', '--pdeathsig', 'KILL', ...argv];
    return this.#lab.start(this.#netns, [...this.#enter(), ...bound], {
      label: `${this.name}-${label}`,
      env: { PATH: searchPath() },
    });
  }

  #enter(): string[] {
    return ['nsenter', '-t', `${this.#pid}`, '-m', '-n', '-u', '-i', '-p'];
  }

  #connect(): void {
    const { lan, number } = this.#options;
    this.#netns = this.#lab.addNetns(this.name);
    const port = { netns: lan.netns, device: this.name };
    this.#lab.addVethPair(port, { netns: this.#netns, device: 'eth0' }, 1500);
    this.#lab.ip(lan.netns, [`link set ${this.name} master br0`]);
    // Use a fixed MAC address so that it survives a reboot.
    const mac = `02:00:00:00:00:${`${number}`.padStart(2, '0')}`;
    this.#lab.ip(this.#netns, [
      ...['link set eth0 down', `link set eth0 address ${mac}`, 'link set eth0 up'],
      ...lan.networks.flatMap(({ host, prefixLength, defaultRoute }) => [
        `addr add ${host(number)}/${prefixLength} dev eth0`,
        `route add ${defaultRoute} via ${host(GATEWAY_NUMBER)}`,
      ]),
    ]);
    // Enable IP forwarding, as the Kubernetes installation guides require.
    this.#lab.sysctl(this.#netns, 'net/ipv4/ip_forward', '1');
    this.#lab.sysctl(this.#netns, 'net/ipv6/conf/all/forwarding', '1');
  }

  #initScript(ready: string): string {
    const folder = this.#folder;
    const disk = Object.entries(DISK).map(
      ([name, target]) => `mkdir -p ${target}; mount --bind ${folder}/${name} ${target}`,
    );
    return [
      'set -e',
      'mount --make-rprivate /',
      'mount -t proc proc /proc',
      // `ip netns exec` mounts a new /sys, so the cgroup hierarchies must be mounted again.
      ...(isUnified() ? [] : ['mount -t tmpfs tmpfs /sys/fs/cgroup']),
      ...cgroupMounts().map(([path, type, options]) => {
        const flags = options === '' ? '' : `-o ${options}`;
        return `mkdir -p ${path}; mount -t ${type} ${flags} cgroup ${path}`;
      }),
      'mount -t tmpfs -o mode=755 tmpfs /run',
      `mkdir -p /run/lock /run/netns /run/sysctls ${dirname(KUBE_PROXY_EDITS)}`,
      ...MACHINE_SYSCTLS.filter((name) => existsSync(`/proc/sys/${name}`)).map((name) => {
        const copy = `/run/sysctls/${basename(name)}`;
        return `cat /proc/sys/${name} > ${copy}; mount --bind ${copy} /proc/sys/${name}`;
      }),
      ...disk,
      ...(this.#options.hasSmallDisk ? ['mount -t tmpfs -o size=4m tmpfs /var/lib/weave'] : []),
      `mount --bind ${folder}/machine-id /etc/machine-id`,
      ...(this.#options.isBare ? [] : ['mount --make-rshared /']),
      `hostname ${this.name}`,
      `echo ready > ${ready}`,
      // As PID 1, the shell also reaps orphaned processes.
      'while :; do sleep 1000000; done',
    ].join('\n');
  }

  /** Kills and restarts containerd, as after an OOM kill. Containers keep running. */
  async crashRuntime(): Promise<void> {
    const runtime = this.#parts.get('containerd');
    runtime?.kill('SIGKILL');
    await runtime?.ended;
    await this.#startRuntime();
  }

  async #startRuntime(): Promise<void> {
    const { containerd, ctr } = this.#programs;
    const argv = [containerd, '--config', join(this.#folder, 'containerd.toml')];
    const runtime = this.start(argv, 'containerd');
    this.#parts.set('containerd', runtime);
    const { logPath } = runtime;
    // Wait until containerd has recovered its pods. Before that it rejects the kubelet, which would
    // exit and not be restarted.
    const starts = (): number => {
      const log = readFileSync(logPath, 'utf8');
      return Math.min(...RUNTIME_STARTED.map((text) => log.split(text).length));
    };
    const before = starts();
    await waitFor(`containerd on ${this.name}`, START_LIMIT_MS, () => starts() > before);
    const imported = join(this.#folder, 'imported');
    appendFileSync(imported, '');
    for (const image of this.#options.images) {
      if (readFileSync(imported, 'utf8').includes(image)) continue;
      const argv = [ctr, '-n', 'k8s.io', 'images', 'import', '--local', image];
      const { code, stderr } = await this.exec(argv, { timeoutMs: 2 * START_LIMIT_MS });
      if (code !== 0) throw new Error(`${this.name} cannot import ${basename(image)}: ${stderr}`);
      appendFileSync(imported, `${image}\n`);
    }
  }

  #addCgroups(): void {
    for (const [path, type] of cgroupMounts()) {
      const folder = join(type === 'cgroup2' ? '/sys/fs/cgroup' : path, this.#cgroupRoot);
      mkdirSync(folder, { recursive: true });
      // A new cgroup v1 cpuset has no CPUs or memory nodes, so copy them from the parent.
      if (path.endsWith('/cpuset')) {
        for (const name of ['cpuset.cpus', 'cpuset.mems']) {
          writeFileSync(join(folder, name), readFileSync(join(path, name)));
        }
      }
      this.#cgroups.push(folder);
      this.#lab.onClose(() => removeFolders(folder));
    }
  }
}

const containerdSettings = ({ isBare, isSilent }: NodeOptions): string => `version = 3
[plugins."io.containerd.cri.v1.images".pinned_images]
  sandbox = "${PAUSE_IMAGE}"
[plugins."io.containerd.cri.v1.runtime"]
  restrict_oom_score_adj = true
  disable_apparmor = true
[plugins."io.containerd.cri.v1.runtime".cni]
  bin_dirs = ["/opt/cni/${isBare ? 'own' : 'bin'}"]
[plugins."io.containerd.nri.v1.nri"]
  disable = ${isSilent}
`;

const subfolders = (folder: string): string[] =>
  readdirSync(folder, { withFileTypes: true }).flatMap((entry) =>
    entry.isDirectory() ? [join(folder, entry.name)] : [],
  );

/** Removes a cgroup tree depth-first with rmdir, because cgroup files cannot be deleted. */
function removeFolders(folder: string): void {
  const removal = `find ${folder} -depth -type d -exec rmdir {} + 2>/dev/null || true`;
  runSync(['sh', '-c', removal]);
}

/** Returns whether the test machine uses only cgroup v2. */
const isUnified = (): boolean => cgroupMounts().some(([path]) => path === '/sys/fs/cgroup');

/**
 * Returns the path, type and mount options of each cgroup v1 or v2 hierarchy. Mounts outside
 * /sys/fs/cgroup, such as those in chroots, are ignored.
 */
function cgroupMounts(): (readonly [path: string, type: string, options: string])[] {
  const mounts = readFileSync('/proc/self/mounts', 'utf8');
  return [...mounts.matchAll(/^\S+ (\/sys\/fs\/cgroup\S*) (cgroup2?) (\S+)/gm)].map(
    ([, path = '', type = '', options = '']) => {
      const names = options
        .split(',')
        .filter((word) => !/^(rw|ro|relatime|ns\w+|no\w+)$/.test(word));
      return [path, type, type === 'cgroup2' ? '' : names.join()];
    },
  );
}
