/** Runs an application on one side of the comparison, and reports what its containers have. */
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { networkInterfaces } from 'node:os';
import { withNetns } from '../../../lib/sys/netns.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { send } from '../../support/traffic/netns-sockets.ts';
import { waitFor } from '../../support/wait.ts';
import { parseJsonOutput } from '../problem-codes.ts';
import {
  ADMIN,
  type Application,
  formatPlacement,
  type HostName,
  type Replica,
  replicasOf,
  type Service,
  SICK_FILE,
  toComposeFile,
  WEAVE,
} from './application.ts';
import { Prober, type Station } from './probes.ts';

const HEALTH_DEADLINE_MS = 5000;

export interface Machine {
  readonly name: string;
  readonly host: WholeHost;
  /** The address on the underlay. */
  readonly address: string;
}

export interface Interface {
  readonly device: string;
  readonly address: string;
  readonly mac: string;
}

/** A running container that has its own network namespace. */
export interface Container extends Station {
  readonly replica: Replica;
  readonly name: string;
  readonly isUnhealthy: boolean;
  /** The address that Docker reports on each network, by the network's name. */
  readonly addresses: ReadonlyMap<string, string>;
  /** All interfaces, including that on `docker_gwbridge`, which Docker doesn't report. */
  readonly interfaces: readonly Interface[];
}

/** The fields of `docker inspect` that the test uses. */
interface Inspection {
  readonly Id: string;
  readonly Name: string;
  readonly Config: { readonly Labels: Readonly<Record<string, string>> };
  readonly State: { Status: string; Pid: number; Error: string; Health?: { Status: string } };
  readonly NetworkSettings: { readonly Networks: Record<string, { IPAddress: string }> };
}

export const netnsOf = ({ host }: Machine): string => host.pathOf('/proc/1/ns/net');

/** Lists the interfaces that have an IPv4 address, except for loopback. */
export const listInterfaces = (netns: string): Interface[] =>
  Object.entries(withNetns(netns, networkInterfaces)).flatMap(([device, addresses = []]) =>
    addresses
      .filter(({ family, internal }) => family === 'IPv4' && !internal)
      .map(({ address, mac }) => ({ device, address, mac })),
  );

/** Like `Promise.all`, but leaves nothing running when it throws. */
export async function finishAll(tasks: readonly Promise<unknown>[]): Promise<void> {
  await Promise.allSettled(tasks);
  await Promise.all(tasks);
}

async function askEngine<T>({ host }: Machine, path: string): Promise<T> {
  return JSON.parse(await send({ socketPath: host.pathOf('/run/docker.sock'), path })) as T;
}

export class Site {
  readonly prober = new Prober();
  /** The running containers at the last `refresh`, by their replica's key. */
  containers: ReadonlyMap<string, Container> = new Map();
  /** The keys of the containers that have ever been disconnected from a network. */
  readonly disconnected = new Set<string>();
  readonly #application: Application;
  /** The engine that runs everything on bridges, or the hosts on Weave Net. */
  readonly #machines: Machine | Readonly<Record<HostName, Machine>>;
  readonly #inspections = new Map<string, Inspection>();

  constructor(application: Application, machines: Machine | Readonly<Record<HostName, Machine>>) {
    this.#application = application;
    this.#machines = machines;
  }

  get #hasBridges(): boolean {
    return 'address' in this.#machines;
  }

  get #allMachines(): Machine[] {
    return [...new Set(this.#application.hosts.map((host) => this.machineOf(host)))];
  }

  machineOf(host: HostName): Machine {
    return 'address' in this.#machines ? this.#machines : this.#machines[host];
  }

  /** Creates the external networks and starts all projects, on all machines concurrently. */
  async deploy(): Promise<void> {
    const { hosts, projects, networks, services } = this.#application;
    // The admin needs the files too, even if it runs nothing.
    for (const host of new Set([ADMIN, ...hosts])) {
      for (const project of projects) {
        const file = toComposeFile(this.#application, project, this.#hasBridges ? null : host);
        const folder = this.machineOf(host).host.pathOf(`/root/${project}`);
        rmSync(folder, { recursive: true, force: true });
        mkdirSync(folder, { recursive: true });
        writeFileSync(`${folder}/compose.yaml`, JSON.stringify(file, null, 2));
      }
    }
    const commands = networks
      .filter(({ name, project }) => project === null && name !== WEAVE)
      .map(({ name, isInternal, subnet }) => [
        'docker network create',
        ...(this.#hasBridges ? [] : ['--driver=weavemesh --ipam-driver=weavemesh']),
        ...(isInternal ? ['--internal'] : []),
        ...(subnet === null ? [] : [`--subnet=${subnet}`]),
        name,
      ]);
    // `weave compose` on the admin refuses an external network that the admin doesn't have.
    const machines = [...new Set([this.machineOf(ADMIN), ...this.#allMachines])];
    for (const words of commands) {
      await finishAll(machines.map(({ host }) => host.ok(words.join(' '))));
    }
    await this.#openAdmin('');
    await this.#grantReplicaNames('');
    for (const project of this.#application.placedProjects) await this.place(project);
    await this.up(services);
  }

  /** A deliberate difference: no grant opens the admin's containers on `weave`, so a rule must. */
  async #openAdmin(option: '' | '--remove'): Promise<void> {
    if (this.#hasBridges || this.#application.networks.every(({ name }) => name !== WEAVE)) return;
    await this.machineOf(ADMIN).host.ok(`weave allow ${option} any-worker any-admin`);
  }

  /**
   * Compose names each host's replicas alike, and a worker needs a grant for a name that the admin
   * also has. Only a project that `weave compose` does not place needs this by hand.
   */
  async #grantReplicaNames(option: '' | '--remove'): Promise<void> {
    const { hosts, projects, placedProjects } = this.#application;
    const names = projects.flatMap((name) => (placedProjects.includes(name) ? [] : `'${name}-*'`));
    if (this.#hasBridges || names.length === 0) return;
    for (const worker of hosts.filter((host) => host !== ADMIN))
      await this.machineOf(ADMIN).host.ok(`weave grant ${option} ${worker} ${names.join(' ')}`);
  }

  /** Signs a project's placement, applies it on each host, and runs the commands that this prints. */
  async place(project: string): Promise<void> {
    if (this.#hasBridges) return;
    const inProject = ({ host }: Machine, command: string) =>
      host.ok(`cd /root/${project}; ${command}`);
    const placement = formatPlacement(this.#application, project);
    await inProject(this.machineOf(ADMIN), `weave compose ${placement}`);
    const networks = placement.replace(/\S+=\S* ?/g, '');
    for (const machine of this.#allMachines) {
      const output = await inProject(machine, `weave --output json compose ${networks}`);
      const { next } = parseJsonOutput(output) as { next: string };
      if (next !== '') await inProject(machine, next);
    }
  }

  /** Starts services on the machines to which they belong. */
  async up(services: readonly Service[], options = ''): Promise<void> {
    const starts = this.#allMachines.flatMap((machine) =>
      this.#application.projects.flatMap((project) => {
        const names = services
          .filter((service) => service.project === project)
          .filter(({ hosts }) => hosts.some((host) => this.machineOf(host) === machine))
          .map(({ name }) => name);
        const command = `up --detach --no-deps ${options} ${names.join(' ')}`;
        return names.length === 0 ? [] : this.#compose(machine, project, command);
      }),
    );
    await finishAll(starts);
  }

  async down(project: string): Promise<void> {
    await finishAll(this.#allMachines.map((machine) => this.#compose(machine, project, 'down')));
  }

  /** Runs `docker COMMAND CONTAINER SUFFIX`. */
  async docker({ key, host }: Replica, command: string, suffix: string): Promise<void> {
    if (command.startsWith('network disconnect')) this.disconnected.add(key);
    await this.machineOf(host).host.ok(`docker ${command} ${this.idOf(key)} ${suffix}`);
  }

  async toggleHealth({ key, host }: Replica): Promise<void> {
    const machine = this.machineOf(host);
    const pid = this.#inspections.get(key)?.State.Pid;
    const file = machine.host.pathOf(`/proc/${pid}/root${SICK_FILE}`);
    const wasSick = existsSync(file);
    if (wasSick) rmSync(file);
    else writeFileSync(file, '');
    await waitFor(`the health check of ${key}`, HEALTH_DEADLINE_MS, async () => {
      const { State } = await askEngine<Inspection>(machine, `/containers/${this.idOf(key)}/json`);
      return State.Health?.Status === (wasSick ? 'healthy' : 'unhealthy');
    });
  }

  /** Removes the application's containers and networks. */
  async remove(): Promise<void> {
    this.prober.serve([]);
    const names = this.#application.networks.map(({ name }) => name);
    const machines = new Set([this.machineOf(ADMIN), ...this.#allMachines]);
    for (const project of this.#hasBridges ? [] : this.#application.placedProjects) {
      for (const { host } of machines) await host.ok(`weave compose --remove -p ${project}`);
    }
    const removals = [...machines].map(async (machine) => {
      const containers = await askEngine<{ Id: string }[]>(machine, '/containers/json?all=true');
      const networks = await askEngine<{ Name: string }[]>(machine, '/networks');
      const socketPath = machine.host.pathOf('/run/docker.sock');
      const remove = (path: string) => send({ socketPath, method: 'DELETE', path });
      await finishAll(containers.map(({ Id }) => remove(`/containers/${Id}?force=true`)));
      for (const { Name } of networks) {
        if (Name !== WEAVE && names.includes(Name)) await remove(`/networks/${Name}`);
      }
    });
    await finishAll(removals);
    await this.#openAdmin('--remove');
    await this.#grantReplicaNames('--remove');
  }

  idOf(key: string): string | undefined {
    return this.#inspections.get(key)?.Id;
  }

  /** Describes a container in terms that must be equal on both sides. */
  stateOf(key: string): string {
    const { State, NetworkSettings } = this.#inspections.get(key) ?? {};
    if (State === undefined) return 'missing';
    if (State.Status !== 'running') return `${State.Status} ${State.Error}`.trim();
    const networks = Object.keys(NetworkSettings?.Networks ?? {}).sort();
    return `${State.Health?.Status ?? 'running'} on ${networks.join(', ')}`;
  }

  /** Inspects all containers, and makes them listen for probes. */
  async refresh(): Promise<void> {
    const replicas = this.#application.services.flatMap(replicasOf);
    const lists = this.#allMachines.map(async (machine) => {
      const all = await askEngine<{ Id: string }[]>(machine, '/containers/json?all=true');
      const inspections = await Promise.all(
        all.map(({ Id }) => askEngine<Inspection>(machine, `/containers/${Id}/json`)),
      );
      return inspections.map((inspection) => ({ machine, inspection }));
    });
    const found = (await Promise.all(lists)).flat();
    const containers = new Map<string, Container>();
    this.#inspections.clear();
    for (const replica of replicas) {
      const { key, service, host } = replica;
      const machine = this.machineOf(host);
      const number = this.#hasBridges ? replica.number : replica.numberOnHost;
      const { inspection } =
        found.find(
          (each) =>
            each.machine === machine &&
            labelsOf(each.inspection) === `${service.project}/${service.name}/${number}`,
        ) ?? {};
      if (inspection === undefined) continue;
      this.#inspections.set(key, inspection);
      if (inspection.State.Status !== 'running' || service.sharesWith) continue;
      containers.set(key, toContainer(replica, machine, inspection));
    }
    this.containers = containers;
    const hosts = this.#allMachines.map((machine) => ({ key: 'host', netns: netnsOf(machine) }));
    this.prober.serve([...containers.values(), ...hosts]);
  }

  async #compose({ name, host }: Machine, project: string, command: string): Promise<void> {
    await host.ok(`cd /root/${project}; docker-compose ${command}`).catch((error: Error) => {
      const reason = error.message.trim().split('\n').at(-1);
      throw new Error(`${name}: docker compose -p ${project} ${command}: ${reason}`);
    });
  }
}

const labelsOf = ({ Config }: Inspection): string =>
  ['project', 'service', 'container-number']
    .map((label) => Config.Labels[`com.docker.compose.${label}`])
    .join('/');

function toContainer(replica: Replica, machine: Machine, inspection: Inspection): Container {
  const { Name, State, NetworkSettings } = inspection;
  const netns = machine.host.pathOf(`/proc/${State.Pid}/ns/net`);
  return {
    key: replica.key,
    netns,
    replica,
    name: Name.slice(1),
    isUnhealthy: State.Health?.Status === 'unhealthy',
    addresses: new Map(
      Object.entries(NetworkSettings.Networks).map(([name, { IPAddress }]) => [name, IPAddress]),
    ),
    interfaces: listInterfaces(netns),
  };
}
