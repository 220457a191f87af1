/**
 * The operations and faults of the chaos test. Each one lists the steps that are possible in the
 * model's current state, and the generator picks one of them.
 */
import { LANS, type Lan, subnetOf } from './environment.js';
import {
  type Host,
  hostById,
  isCut,
  isRunning,
  isWhole,
  type Model,
  members,
  publicAddress,
  type Rule,
  reachableFrom,
  runningMembers,
  unjoinedState,
  type Workload,
  workloadsOn,
} from './model.js';

export interface Step {
  /** Tells this step from the operation's other steps, so that it can be replayed. */
  readonly title: string;
  /** Lines of shell that use the functions of lab.sh. */
  readonly commands: readonly string[];
  /** The expected result of the last command. All others must succeed. */
  readonly outcome?: 'succeeds' | 'is-refused' | 'may-fail';
  /** Updates the model if the last command succeeded. */
  readonly apply?: () => void;
  /** Whether the step removes protection until the router has restored it. */
  readonly suspendsProtection?: boolean;
}

type Operation = (model: Model) => Step[];

const WORKLOAD_IDS = ['w1', 'w2', 'w3', 'w4', 'w5'];
const WORKLOAD_NAMES = ['web', 'db', 'api'];
const VM_IDS = ['vm1', 'vm2'];

const on = ({ id }: Host, command: string): string => `on ${id} "${command}"`;

/** The running members that can save a change. */
const usableHosts = (model: Model): Host[] =>
  runningMembers(model).filter(({ isDiskFull }) => !isDiskFull);

/** The members, if all of them are up and can save a change. The manual promises less otherwise. */
const hostsIfHealthy = (model: Model): Host[] =>
  isWhole(model) && members(model).every(({ isDiskFull }) => !isDiskFull) ? members(model) : [];

const isAdmin = ({ role }: Host): boolean => role === 'admin';

/** Calls `steps` for each host and an admin that it can reach, if the network is healthy. */
function withAdmin(model: Model, hosts: Host[], steps: (host: Host, admin: Host) => Step[]) {
  const admins = hostsIfHealthy(model).filter(isAdmin);
  return hosts.flatMap((host) => admins.flatMap((admin) => steps(host, admin)));
}

/** Calls `steps` for each connected workload of a kind whose host can save a change. */
function withWorkloads(
  model: Model,
  kind: Workload['kind'],
  steps: (workload: Workload, host: Host) => Step[],
): Step[] {
  return usableHosts(model).flatMap((host) =>
    workloadsOn(model, host)
      .filter((workload) => workload.kind === kind && !workload.isPortDown)
      .flatMap((workload) => steps(workload, host)),
  );
}

const unusedId = (model: Model, ids: readonly string[]): string[] =>
  ids.filter((id) => model.workloads.every((workload) => workload.id !== id)).slice(0, 1);

function forget(model: Model, workload: Workload): void {
  model.workloads = model.workloads.filter((other) => other !== workload);
}

// Membership

const launchOptions = ({ environment }: Model): string =>
  environment.usesKernelPath ? ' --trusted-subnets 192.0.2.0/24' : '';

function joinCommand(model: Model, host: Host, admin: Host, tokenOptions: string, options = '') {
  const peer = model.environment.joinsByName ? `${admin.id}.example.com` : publicAddress(admin);
  const token = `$(on ${admin.id} weave join-token${tokenOptions} 2>&1 | grep -o 'weave-[^ ]*')`;
  return on(host, `echo ${token} | weave join ${peer}${options}`);
}

const canBeDialled = (model: Model, host: Host, admin: Host): boolean =>
  host !== admin && !admin.isBehindNat && !isCut(model, host, admin);

/** Returns the commands that delete a host's workloads. */
const deleteWorkloads = (model: Model, host: Host): string[] =>
  workloadsOn(model, host).map(({ id, kind }) =>
    kind === 'vm' ? `stop_vm ${id}` : `delete_workload ${host.id} ${id}`,
  );

/** Updates the model for a host whose key is no longer valid. */
function endMembership(model: Model, host: Host): void {
  model.routes = model.routes.filter(({ gateway }) => gateway !== host.id);
  for (const other of model.hosts) if (other.exit === host.id) other.exit = 'gone';
}

function erase(model: Model, host: Host): void {
  endMembership(model, host);
  for (const workload of workloadsOn(model, host)) forget(model, workload);
  Object.assign(host, unjoinedState());
}

function demoteOtherAdmins(model: Model, admin: Host): void {
  for (const other of members(model).filter((host) => host !== admin && isAdmin(host))) {
    Object.assign(other, { role: 'worker', hasOldPassword: true });
  }
}

/** Returns whether the other members can stay connected and in control without a host. */
function isDispensable(model: Model, host: Host): boolean {
  const others = members(model).filter((other) => other !== host);
  return model.cuts.length === 0 && others.some((other) => isAdmin(other) && !other.isBehindNat);
}

export function foundNetwork(model: Model): Step {
  const host = hostById(model, 'host1');
  return {
    title: host.id,
    commands: [on(host, `weave launch${launchOptions(model)}`)],
    apply: () => Object.assign(host, { role: 'admin', router: 'running' }),
  };
}

const MEMBERSHIP: Record<string, Operation> = {
  join: (model) =>
    withAdmin(
      model,
      model.hosts.filter(({ role, isPowered }) => role === null && isPowered),
      (host, admin) =>
        (canBeDialled(model, host, admin) ? (['worker', 'admin'] as const) : []).map((role) => {
          const name = `${host.id}-${model.serial}`;
          const options = ` --nickname ${name}${launchOptions(model)}`;
          return {
            title: `${host.id} through ${admin.id} as ${role}`,
            commands: [
              joinCommand(model, host, admin, role === 'admin' ? ' --admin' : '', options),
            ],
            apply() {
              model.serial += 1;
              Object.assign(host, { name, role, router: 'running' });
            },
          };
        }),
    ),
  promote: (model) =>
    withAdmin(model, members(model), (host, admin) =>
      isAdmin(host) || !canBeDialled(model, host, admin)
        ? []
        : [
            {
              title: `${host.id} through ${admin.id}`,
              commands: [joinCommand(model, host, admin, ' --admin')],
              apply: () => Object.assign(host, { role: 'admin', hasOldPassword: false }),
            },
          ],
    ),
  reset: (model) =>
    [
      ...hostsIfHealthy(model).filter((host) => isDispensable(model, host)),
      ...model.hosts.filter((host) => host.role === 'removed' && isRunning(host)),
    ].map((host) => ({
      title: host.id,
      commands: [on(host, 'weave reset'), ...deleteWorkloads(model, host)],
      apply: () => erase(model, host),
    })),
  remove: (model) =>
    withAdmin(model, members(model), (host, admin) =>
      host === admin || admin.isBehindNat || !isDispensable(model, host)
        ? []
        : [
            {
              title: `${host.id} by ${admin.id}`,
              commands: [on(admin, `weave remove --yes ${host.name}`)],
              apply() {
                if (isAdmin(host)) demoteOtherAdmins(model, admin);
                endMembership(model, host);
                host.role = 'removed';
              },
            },
          ],
    ),
  reinstall: (model) =>
    withAdmin(model, members(model), (host, admin) => {
      if (!canBeDialled(model, host, admin) || !isDispensable(model, host)) return [];
      const { name, formerNames } = host;
      if (formerNames.length > 0) return [];
      const tokenOptions = `${isAdmin(host) ? ' --admin' : ''} --replace ${name}`;
      return [
        {
          title: `${host.id} through ${admin.id}`,
          commands: [
            on(host, 'weave stop'),
            ...deleteWorkloads(model, host),
            `power_off ${host.id}; erase_disk ${host.id}; power_on ${host.id}`,
            joinCommand(model, host, admin, tokenOptions, launchOptions(model)),
          ],
          apply() {
            const { role } = host;
            erase(model, host);
            boot(host);
            Object.assign(host, { role });
          },
        },
      ];
    }),
  rename: (model) =>
    withAdmin(model, members(model), (host, admin) => {
      const name = `${host.id}-${model.serial}`;
      return [
        {
          title: `${host.id} by ${admin.id}`,
          commands: [on(admin, `weave rename ${host.name} ${name}`)],
          apply() {
            model.serial += 1;
            const isTarget = host.ruleSet.rules.some(({ to }) => to === host.name);
            if (isTarget) host.formerNames.push(host.name);
            host.name = name;
          },
        },
      ];
    }),
  'rotate-password': (model) =>
    hostsIfHealthy(model)
      .filter((host) => isAdmin(host) && !host.isBehindNat)
      .map((admin) => ({
        title: admin.id,
        commands: [on(admin, 'weave password rotate --yes')],
        apply: () => demoteOtherAdmins(model, admin),
      })),
  'connect-and-forget': (model) =>
    withAdmin(model, members(model), (host, admin) =>
      canBeDialled(model, host, admin)
        ? [
            {
              title: `${host.id} to ${admin.id}`,
              commands: [
                on(host, `weave connect ${admin.id}.example.com:6783`),
                on(host, `weave forget ${admin.id}.example.com:6783`),
                on(host, `weave connect ${admin.id}.example.com`),
              ],
            },
          ].filter(() => model.environment.joinsByName)
        : [],
    ),
  /** Commands that name another object, or that this host is not entitled to run. */
  misuse: (model) =>
    hostsIfHealthy(model).flatMap((host) =>
      members(model).flatMap((other) => {
        if (other === host) return [];
        const commands = {
          'take-name': `weave rename ${host.name} ${other.name}`,
          'reclaim-running-host': `weave rmpeer ${other.name}`,
          'register-host-name': `weave dns-add 192.168.1.9 -h ${other.name}.weave.local`,
          ...(!other.offersExit && { 'use-as-exit': `weave route use ${other.name}` }),
          ...(!isAdmin(host) && {
            'remove-as-worker': `weave remove --yes ${other.name}`,
            'allow-as-worker': `weave allow --yes nobody ${other.name}`,
          }),
        };
        return Object.entries(commands).map(([what, command]): Step => {
          const title = `${what} on ${host.id} with ${other.id}`;
          return { title, commands: [on(host, command)], outcome: 'is-refused' };
        });
      }),
    ),
};

// Workloads and the host's own address

const attachCommand = ({ id, names }: Workload): string =>
  `weave attach ${names.map((name) => `--name ${name} `).join('')}${id}`;

const WORKLOADS: Record<string, Operation> = {
  attach: (model) =>
    runningMembers(model).flatMap((host) =>
      unusedId(model, WORKLOAD_IDS).flatMap((id) =>
        WORKLOAD_NAMES.map((name): Step => {
          const attach = `weave attach --name ${name} ${id} || ! ip netns del ${id}`;
          return {
            title: `${id} as ${name} on ${host.id}`,
            commands: [on(host, `ip netns add ${id}`), on(host, attach)],
            outcome: host.isDiskFull ? 'may-fail' : 'succeeds',
            apply() {
              const names = [name];
              model.workloads.push({
                id,
                kind: 'namespace',
                host: host.id,
                names,
                isRunning: true,
              });
            },
          };
        }),
      ),
    ),
  'attach-again': (model) =>
    withWorkloads(model, 'namespace', (workload, host) => [
      { title: workload.id, commands: [on(host, attachCommand(workload))] },
    ]),
  'attach-with-taken-address': (model) =>
    withWorkloads(model, 'namespace', (workload, host) =>
      model.workloads
        .filter((other) => other !== workload && other.kind === 'namespace')
        .map(
          (other): Step => ({
            title: `${workload.id} with ${other.id}`,
            commands: [
              on(host, `weave attach $(address_of ${other.host} ${other.id}) ${workload.id}`),
            ],
            outcome: 'is-refused',
          }),
        ),
    ),
  'detach-other-address': (model) =>
    withWorkloads(model, 'namespace', (workload, host) =>
      model.workloads
        .filter((other) => other !== workload && other.kind === 'namespace')
        .flatMap((other) => {
          const address = `$(address_of ${other.host} ${other.id})`;
          return Object.entries({
            detach: `weave detach ${address} ${workload.id}`,
            hide: `weave hide ${address}`,
          }).map(
            ([verb, command]): Step => ({
              title: `${verb} ${workload.id} with ${other.id}`,
              commands: [on(host, command)],
              outcome: 'may-fail',
            }),
          );
        }),
    ),
  detach: (model) =>
    withWorkloads(model, 'namespace', (workload, host) => [
      {
        title: workload.id,
        commands: [
          on(host, `weave detach ${workload.id}`),
          `delete_workload ${host.id} ${workload.id}`,
        ],
        apply: () => forget(model, workload),
      },
    ]),
  'detach-and-attach': (model) =>
    withWorkloads(model, 'namespace', (workload, host) =>
      WORKLOAD_NAMES.map((name) => ({
        title: `${workload.id} as ${name}`,
        commands: [
          on(host, `weave detach ${workload.id}`),
          on(host, `weave attach --name ${name} ${workload.id}`),
        ],
        apply: () => Object.assign(workload, { names: [name] }),
      })),
    ),
  'delete-workload': (model) =>
    model.workloads
      .filter(({ kind }) => kind === 'namespace')
      .map((workload) => ({
        title: workload.id,
        commands: [`delete_workload ${workload.host} ${workload.id}`],
        apply: () => forget(model, workload),
      })),
  'recreate-workload': (model) =>
    withWorkloads(model, 'namespace', (workload, old) =>
      usableHosts(model).map((host) => ({
        title: `${workload.id} on ${host.id}`,
        commands: [
          `delete_workload ${old.id} ${workload.id}`,
          on(host, `ip netns add ${workload.id}`),
          on(host, `weave attach --name ${workload.names[0]} ${workload.id}`),
        ],
        apply: () => Object.assign(workload, { host: host.id, names: workload.names.slice(0, 1) }),
      })),
    ),
  'add-or-remove-name': (model) =>
    withWorkloads(model, 'namespace', (workload, host) =>
      WORKLOAD_NAMES.filter((name) => name !== workload.names[0]).map((name) => {
        const has = workload.names.includes(name);
        const verb = has ? 'dns-remove' : 'dns-add';
        const names = has
          ? workload.names.filter((existing) => existing !== name)
          : [...workload.names, name];
        return {
          title: `${verb} ${workload.id} ${name}`,
          commands: [on(host, `weave ${verb} ${workload.id} -h ${name}.weave.local`)],
          apply: () => Object.assign(workload, { names }),
        };
      }),
    ),
  'flap-workload-link': (model) =>
    withWorkloads(model, 'namespace', ({ id }, host) => [
      {
        title: id,
        commands: [on(host, `ip -n ${id} link set ethwe down; ip -n ${id} link set ethwe up`)],
      },
    ]),
  expose: (model) =>
    usableHosts(model).flatMap((host) =>
      Object.entries({
        open: ['weave expose'],
        close: ['weave expose --closed'],
        hide: ['weave hide', 'weave expose --closed'],
      }).map(([how, commands]) => ({
        title: `${how} ${host.id}`,
        commands: [...commands.map((command) => on(host, command)), 'renew_leases'],
        apply: () => Object.assign(host, { isOpen: how === 'open' }),
      })),
    ),
};

// Virtual machines

function startVm({ id, host, names, guest }: Workload): string {
  const mtu = guest?.usesDhcpMtu ? 'dhcp-mtu' : 'ignore-mtu';
  return `start_vm ${host} ${id} ${names[0]} ${guest?.mac} ${mtu}`;
}

function createVm(model: Model, id: string, host: Host, usesDhcpMtu: boolean): Step {
  const mac = `52:54:00:00:00:${(model.serial % 256).toString(16).padStart(2, '0')}`;
  const vm: Workload = {
    ...{ id, kind: 'vm', host: host.id, names: [`app${id.slice(-1)}`], isRunning: true },
    guest: { mac, usesDhcpMtu },
  };
  return {
    title: `${id} on ${host.id}${usesDhcpMtu ? '' : ' ignoring the MTU'}`,
    commands: [startVm(vm)],
    apply() {
      model.serial += 1;
      model.workloads = [...model.workloads.filter((other) => other.id !== id), vm];
    },
  };
}

const isProtected = ({ names }: Workload, host: Host): boolean =>
  host.ruleSet.rules.some(({ to }) => names.includes(to));

const VMS: Record<string, Operation> = {
  'create-vm': (model) =>
    unusedId(model, VM_IDS).flatMap((id) =>
      hostsIfHealthy(model).flatMap((host) =>
        [true, true, false].map((usesDhcpMtu) => createVm(model, id, host, usesDhcpMtu)),
      ),
    ),
  'recreate-vm': (model) =>
    withWorkloads(model, 'vm', (vm, host) => {
      // The name of a protected VM stays reserved until the VM is detached.
      if (isProtected(vm, host)) return [];
      return [host, ...hostsIfHealthy(model)].map((newHost) => {
        const step = createVm(model, vm.id, newHost, true);
        const apply = (): void => {
          step.apply?.();
          model.hasAbandonedLeases = true;
        };
        return { ...step, apply };
      });
    }),
  'stop-vm': (model) =>
    withWorkloads(model, 'vm', (vm) => [
      {
        title: vm.id,
        commands: [`stop_vm ${vm.id}`],
        apply: () => Object.assign(vm, { isRunning: false }),
      },
    ]),
  'start-vm': (model) =>
    withWorkloads(model, 'vm', (vm) => [
      {
        title: vm.id,
        commands: [startVm(vm)],
        apply: () => Object.assign(vm, { isRunning: true }),
      },
    ]),
  'detach-vm': (model) =>
    withWorkloads(model, 'vm', (vm, host) =>
      vm.isRunning
        ? []
        : [
            {
              title: vm.id,
              commands: [on(host, `weave detach ${vm.names[0]}`)],
              apply: () => forget(model, vm),
            },
          ],
    ),
};

// Rules

/** Returns the admins that know the newest rules, unless it is unclear which hosts they reach. */
function listRuleEditors(model: Model): Host[] {
  const newest = Math.max(...model.hosts.map(({ ruleSet }) => ruleSet.version));
  const isClear = (host: Host): boolean =>
    reachableFrom(model, host).length === reachableFrom(model, host, true).length;
  if (!model.hosts.every(isClear)) return [];
  return usableHosts(model).filter((host) => isAdmin(host) && host.ruleSet.version === newest);
}

export const formatRule = ({ from, to, isTcpOnly }: Rule): string =>
  `${from} ${to}${isTcpOnly ? ':80' : ''}`;

function changeRules(model: Model, admin: Host, title: string, command: string, rules: Rule[]) {
  return {
    title: `${title} by ${admin.id}`,
    commands: [on(admin, command)],
    apply() {
      admin.ruleSet = { version: admin.ruleSet.version + 1, rules };
      for (const host of members(model)) {
        host.formerNames = host.formerNames.filter((name) => rules.some(({ to }) => to === name));
      }
    },
  };
}

const RULES: Record<string, Operation> = {
  allow: (model) =>
    listRuleEditors(model).flatMap((admin) => {
      const names = model.workloads.flatMap((workload) => workload.names);
      const hosts = members(model).filter(({ formerNames }) => formerNames.length === 0);
      const subnets = model.routes.map(({ lan }) => subnetOf(lan));
      const targets = [...names, ...names, ...subnets, ...hosts.map(({ name }) => name), 'db'];
      const sources = [...new Set(['any', 'nobody', ...targets])];
      const isAdded = (rule: Rule) => (other: Rule) => formatRule(other) === formatRule(rule);
      return sources.flatMap((from) =>
        targets.flatMap((to) =>
          (from === 'nobody' ? [false] : [true, false]).map((isTcpOnly) => {
            const rule = { from, to, isTcpOnly };
            const { rules } = admin.ruleSet;
            const next = rules.some(isAdded(rule)) ? [...rules] : [...rules, rule];
            const text = formatRule(rule);
            return changeRules(model, admin, text, `weave allow --yes ${text}`, next);
          }),
        ),
      );
    }),
  'remove-rule': (model) =>
    listRuleEditors(model).flatMap((admin) =>
      admin.ruleSet.rules.map((rule) => {
        const others = admin.ruleSet.rules.filter((other) => other !== rule);
        const text = formatRule(rule);
        return changeRules(model, admin, text, `weave allow --yes --remove ${text}`, others);
      }),
    ),
  'rule-file': (model) =>
    listRuleEditors(model).flatMap((admin) => {
      const kept = admin.ruleSet.rules.slice(-1);
      const command = `echo ${kept.map(formatRule)} | weave allow --yes --file -`;
      return kept.length === 0 ? [] : [changeRules(model, admin, 'keep the newest', command, kept)];
    }),
};

// Routes and exit nodes

/** Points the default route of a LAN's printer at a host. */
const setReturnRoute = (lan: Lan, { id }: Host): string =>
  `ip -n printer${lan.slice(-1)} route replace default via ${subnetOf(lan).replace('0/24', id.slice(-1))}`;

export const listReturnRoutes = (model: Model): string[] =>
  LANS.map((lan) => setReturnRoute(lan, hostById(model, `host${lan.slice(-1)}`)));

const ROUTES: Record<string, Operation> = {
  'offer-lan': (model) =>
    hostsIfHealthy(model).flatMap((host) =>
      host.lans.flatMap((lan) => {
        if (model.hosts.some(({ brokenLans }) => brokenLans.includes(lan))) return [];
        const routes = model.routes.filter((route) => route.lan === lan);
        const others = routes.filter(({ gateway }) => gateway !== host.id);
        // Several gateways without masquerading would need VRRP for the return route.
        if (others.some(({ masquerades }) => !masquerades)) return [];
        const wasApproved = routes.some((route) => route.gateway === host.id && route.isApproved);
        return (others.length > 0 ? [true] : [true, false]).map((masquerades) => {
          const option = masquerades ? '' : ' --no-masquerade';
          return {
            title: `${lan} on ${host.id}${option}`,
            commands: [
              ...(masquerades ? [] : [setReturnRoute(lan, host)]),
              on(host, `weave route add ${subnetOf(lan)}${option}`),
              'renew_leases',
            ],
            apply() {
              const isApproved = isAdmin(host) || wasApproved;
              model.routes = [
                ...model.routes.filter((route) => route.lan !== lan || others.includes(route)),
                { lan, gateway: host.id, masquerades, isApproved },
              ];
            },
          };
        });
      }),
    ),
  'approve-route': (model) => changeApproval(model, true),
  'revoke-route': (model) => changeApproval(model, false),
  'withdraw-lan': (model) =>
    withAdmin(model, members(model), (host, admin) =>
      model.routes
        .filter(({ gateway }) => gateway === host.id)
        .map((route) => {
          const subnet = subnetOf(route.lan);
          const revoke = on(admin, `weave route revoke ${subnet} ${host.name}`);
          return {
            title: `${route.lan} on ${host.id}`,
            commands: [
              on(host, `weave route remove ${subnet}`),
              ...(route.isApproved && !isAdmin(host) ? [revoke] : []),
            ],
            apply() {
              model.routes = model.routes.filter((other) => other !== route);
            },
          };
        }),
    ),
  'accept-or-decline': (model) =>
    usableHosts(model).flatMap((host) =>
      [...new Set(model.routes.map(({ lan }) => lan))]
        .filter((lan) => !host.lans.includes(lan))
        .flatMap((lan) =>
          ['accept', 'decline'].map((verb) => ({
            title: `${verb} ${lan} on ${host.id}`,
            commands: [on(host, `weave route ${verb} ${subnetOf(lan)}`), 'renew_leases'],
            apply() {
              const others = host.declinedLans.filter((other) => other !== lan);
              host.declinedLans = verb === 'decline' ? [...others, lan] : others;
            },
          })),
        ),
    ),
};

function changeApproval(model: Model, isApproved: boolean): Step[] {
  const verb = isApproved ? 'approve' : 'revoke';
  return withAdmin(model, members(model), (host, admin) =>
    model.routes
      .filter((route) => route.gateway === host.id && route.isApproved !== isApproved)
      .map((route) => ({
        title: `${route.lan} on ${host.id} by ${admin.id}`,
        commands: [on(admin, `weave route ${verb} ${subnetOf(route.lan)} ${host.name}`)],
        apply: () => Object.assign(route, { isApproved }),
      })),
  );
}

const EXIT_NODES: Record<string, Operation> = {
  'offer-exit': (model) =>
    hostsIfHealthy(model)
      .filter(({ exit }) => exit === null && !model.environment.usesKernelPath)
      // At least one host must be left to use the exit nodes.
      .filter((host) => members(model).some((other) => other !== host && !other.offersExit))
      .map((host) => ({
        title: host.id,
        commands: [on(host, 'weave route add default'), 'renew_leases'],
        apply: () => Object.assign(host, { offersExit: true }),
      })),
  'withdraw-exit': (model) =>
    hostsIfHealthy(model)
      .filter(({ offersExit }) => offersExit)
      .map((host) => ({
        title: host.id,
        commands: [on(host, 'weave route remove default')],
        apply: () => Object.assign(host, { offersExit: false }),
      })),
  'use-exit': (model) =>
    hostsIfHealthy(model).flatMap((host) =>
      members(model)
        .filter(({ offersExit }) => offersExit && !host.offersExit)
        .map((exit) => ({
          title: `${host.id} through ${exit.id}`,
          commands: [on(host, `weave route use ${exit.name}`), 'renew_leases'],
          apply: () => Object.assign(host, { exit: exit.id }),
        })),
    ),
  'use-no-exit': (model) =>
    usableHosts(model)
      .filter(({ exit }) => exit !== null)
      .map((host) => ({
        title: host.id,
        commands: [on(host, 'weave route use none')],
        apply: () => Object.assign(host, { exit: null }),
      })),
};

// Faults

function loseMemory(model: Model, host: Host): void {
  for (const workload of workloadsOn(model, host)) {
    if (workload.kind === 'vm') workload.isRunning = false;
    else forget(model, workload);
  }
}

function boot(host: Host): void {
  const hasClosedPorts = host.firewall === 'closed';
  Object.assign(host, { isPowered: true, router: 'running', hasClosedPorts });
  Object.assign(host, { brokenLans: [], blocksInternet: false });
}

const powerOff = (model: Model, host: Host): string[] => [
  `power_off ${host.id}`,
  ...workloadsOn(model, host).flatMap(({ id, kind }) => (kind === 'vm' ? [`stop_vm ${id}`] : [])),
];

const powerOn = (host: Host): string[] => [`power_on ${host.id}`, on(host, 'weave launch')];

/** Creates an operation that has one step for each running member that can save its state. */
const onAnyHost =
  (step: (host: Host, model: Model) => Omit<Step, 'title'>): Operation =>
  (model) =>
    usableHosts(model).map((host) => ({ title: host.id, ...step(host, model) }));

const killRouter = (host: Host): string => on(host, `kill -KILL $(router_pid ${host.id})`);

const RESTARTS: Record<string, Operation> = {
  stop: onAnyHost((host) => ({
    commands: [on(host, 'weave stop')],
    apply: () => Object.assign(host, { router: 'stopped' }),
  })),
  kill: onAnyHost((host) => ({
    commands: [killRouter(host)],
    apply: () => Object.assign(host, { router: 'killed' }),
  })),
  'crash-and-restart': onAnyHost((host) => ({
    commands: [killRouter(host), on(host, 'weave launch')],
  })),
  upgrade: (model) =>
    hostsIfHealthy(model).map((host) => ({
      title: host.id,
      commands: [on(host, 'weave launch --take-over')],
    })),
  'launch-again': onAnyHost((host) => ({
    commands: [on(host, 'weave launch')],
    outcome: 'may-fail',
  })),
  'lose-power': onAnyHost((host, model) => ({
    commands: powerOff(model, host),
    apply() {
      loseMemory(model, host);
      Object.assign(host, { isPowered: false, router: 'killed' });
    },
  })),
  reboot: onAnyHost((host, model) => ({
    commands: [on(host, 'weave stop'), ...powerOff(model, host), ...powerOn(host)],
    apply() {
      loseMemory(model, host);
      boot(host);
    },
  })),
};

/**
 * Returns the state files that a host can lose, each with the commands that an operator would use
 * to restore its contents.
 */
function listRestorableFiles(model: Model, host: Host): [string, string[]][] {
  const workloads = workloadsOn(model, host);
  // Nothing on the host could tell the router again about a stopped VM or a former name.
  const isVisible = workloads.every(({ isRunning, isPortDown }) => isRunning && !isPortDown);
  if (!isVisible || host.formerNames.length > 0 || host.exit === 'gone') return [];
  const exit = host.exit === null ? null : hostById(model, host.exit);
  if (members(model).length < 2 || exit?.offersExit === false) return [];
  const settings = [
    ...(host.isOpen ? ['weave expose'] : []),
    ...model.routes
      .filter(({ gateway }) => gateway === host.id)
      .map(
        ({ lan, masquerades }) =>
          `weave route add ${subnetOf(lan)}${masquerades ? '' : ' --no-masquerade'}`,
      ),
    ...host.declinedLans.map((lan) => `weave route decline ${subnetOf(lan)}`),
    ...(host.offersExit ? ['weave route add default'] : []),
    ...(exit === null ? [] : [`weave route use ${exit.name}`]),
  ];
  return [
    ['ipam.json', []],
    ['ipam.journal', []],
    ['workloads.json', workloads.filter(({ kind }) => kind === 'namespace').map(attachCommand)],
    ['state.json', settings],
  ];
}

const BLOCK_INTERNET = 'FORWARD -i weave -d 198.51.100.80 -j DROP';

const setPort = (host: Host, { id }: Workload, state: 'up' | 'down'): string =>
  on(host, `ip link set $(port_of ${host.id} ${id}) ${state}`);

const HOST_FAULTS: Record<string, Operation> = {
  'damage-state': (model) =>
    hostsIfHealthy(model).flatMap((host) =>
      listRestorableFiles(model, host).map(([file, restore]) => ({
        title: `${file} on ${host.id}`,
        commands: [
          killRouter(host),
          on(host, `truncate --no-create --size=20 /var/lib/weave/weave${file}`),
          // The pause gives unprotected traffic time to arrive.
          on(host, 'weave launch; sleep 2'),
          ...restore.map((command) => on(host, command)),
          on(host, 'rm -f /var/lib/weave/*.damaged-*'),
          'renew_leases',
        ],
      })),
    ),
  'set-port-down': (model) =>
    withWorkloads(model, 'namespace', (workload, host) => [
      {
        title: workload.id,
        commands: [setPort(host, workload, 'down')],
        apply: () => Object.assign(workload, { isPortDown: true }),
      },
    ]),
  'block-internet': (model) =>
    usableHosts(model)
      .filter(({ blocksInternet }) => !blocksInternet)
      .map((host) => ({
        title: host.id,
        commands: [on(host, `iptables -I ${BLOCK_INTERNET}`)],
        apply: () => Object.assign(host, { blocksInternet: true }),
      })),
  'flush-firewall': onAnyHost((host) => ({
    commands: [on(host, 'nft flush ruleset')],
    apply: () => Object.assign(host, { blocksInternet: false }),
    suspendsProtection: true,
  })),
  'flush-routing-rules': onAnyHost((host) => ({
    commands: [
      on(host, 'ip rule flush; ip rule add priority 32766 table main'),
      on(host, 'ip route flush table 22352 2>/dev/null || true'),
    ],
  })),
  'delete-bridge': onAnyHost((host) => ({ commands: [on(host, 'ip link del weave')] })),
  'set-bridge-down': onAnyHost((host) => ({ commands: [on(host, 'ip link set weave down')] })),
  'fill-disk': onAnyHost((host) => ({
    commands: [on(host, '! cat /dev/zero >/var/lib/weave/filler 2>/dev/null')],
    apply: () => Object.assign(host, { isDiskFull: true }),
  })),
};

const NETWORK_FAULTS: Record<string, Operation> = {
  partition: (model) =>
    runningMembers(model).flatMap((host) => {
      const others = members(model).filter((other) => other !== host);
      return [others, ...others.map((other) => [other])].map((side) => ({
        title: `${host.id} from ${side.map(({ id }) => id).join(' ')}`,
        commands: side.map(({ id }) => `cut_link ${host.id} ${id}`),
        apply: () => model.cuts.push(...side.map(({ id }) => [host.id, id] as const)),
      }));
    }),
  'block-udp': (model) =>
    model.hosts
      .filter(({ isUdpBlocked }) => !isUdpBlocked)
      .map((host) => ({
        title: host.id,
        commands: [`block_udp ${host.id}`],
        apply: () => Object.assign(host, { isUdpBlocked: true }),
      })),
  'flap-link': onAnyHost(({ id }) => ({
    commands: [`ip link set ${id} down; sleep 2; ip link set ${id} up`],
  })),
  'change-address': (model) =>
    hostsIfHealthy(model)
      .filter((host) => {
        // Either the host can dial another one, or the others find its new address in DNS.
        const hasAnchor = members(model).some((other) => other !== host && !other.isBehindNat);
        const isFound = model.environment.joinsByName && host.id === 'host1' && !host.isBehindNat;
        return model.cuts.length === 0 && (hasAnchor || isFound);
      })
      .map((host) => ({
        title: host.id,
        commands: [
          `set_address ${host.id} ${publicAddress({ ...host, hasMoved: !host.hasMoved })}`,
        ],
        apply: () => Object.assign(host, { hasMoved: !host.hasMoved }),
      })),
  'break-lan-port': (model) =>
    model.routes
      .map(({ lan, gateway }) => ({ lan, host: hostById(model, gateway) }))
      .filter(({ lan, host }) => host.isPowered && !host.brokenLans.includes(lan))
      .map(({ lan, host }) => ({
        title: `${lan} on ${host.id}`,
        commands: [`ip link set ${host.id}-${lan} nomaster`],
        apply: () => host.brokenLans.push(lan),
      })),
};

/** Operations that end a fault. They are part of every scenario. */
export const REPAIRS: Record<string, Operation> = {
  launch: (model) =>
    members(model)
      .filter((host) => host.isPowered && !isRunning(host))
      .map((host) => ({
        title: host.id,
        commands: [on(host, 'weave launch')],
        apply: () => Object.assign(host, { router: 'running' }),
      })),
  'power-on': (model) =>
    members(model)
      .filter(({ isPowered }) => !isPowered)
      .map((host) => ({ title: host.id, commands: powerOn(host), apply: () => boot(host) })),
  'end-partition': (model) =>
    model.cuts.length === 0
      ? []
      : [{ title: 'all', commands: ['restore_links'], apply: () => model.cuts.splice(0) }],
  'unblock-udp': (model) =>
    model.hosts
      .filter(({ isUdpBlocked }) => isUdpBlocked)
      .map((host) => ({
        title: host.id,
        commands: [`unblock_udp ${host.id}`],
        apply: () => Object.assign(host, { isUdpBlocked: false }),
      })),
  'set-port-up': (model) =>
    model.workloads
      .filter(({ isPortDown }) => isPortDown)
      .map((workload) => ({
        title: workload.id,
        commands: [setPort(hostById(model, workload.host), workload, 'up')],
        apply: () => Object.assign(workload, { isPortDown: false }),
      })),
  'free-disk': (model) =>
    model.hosts
      .filter(({ isDiskFull }) => isDiskFull)
      .map((host) => ({
        title: host.id,
        commands: [on(host, 'rm /var/lib/weave/filler')],
        apply: () => Object.assign(host, { isDiskFull: false }),
      })),
  'repair-lan-port': (model) =>
    model.hosts
      .filter(({ isPowered }) => isPowered)
      .flatMap((host) =>
        host.brokenLans.map((lan) => ({
          title: `${lan} on ${host.id}`,
          commands: [`ip link set ${host.id}-${lan} master ${lan}`],
          apply: () => host.brokenLans.splice(host.brokenLans.indexOf(lan), 1),
        })),
      ),
};

/** The operations, in groups that the generator enables or disables together. */
export const FEATURES = { MEMBERSHIP, WORKLOADS, VMS, RULES, ROUTES, EXIT_NODES };
export const FAULTS = { RESTARTS, HOST_FAULTS, NETWORK_FAULTS };

export const OPERATIONS: Readonly<Record<string, Operation>> = Object.assign(
  {},
  ...Object.values(FEATURES),
  ...Object.values(FAULTS),
  REPAIRS,
);
