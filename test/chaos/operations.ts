/**
 * The operations and faults of the chaos test. Each one lists the steps that are possible in the
 * model's current state, and the generator picks one of them.
 */
import { GRANTS, PUBLICATIONS, RULES, unpublishCommand } from './access-operations.ts';
import {
  gatewayOf,
  isHome,
  LANS,
  type Lan,
  privateAddress,
  subnetOf,
  uplinkOf,
} from './environment.ts';
import { endWithdrawals, isGranted } from './expected-grants.ts';
import {
  canDial,
  type Host,
  hasOutage,
  hasVpn,
  hostById,
  isAdmin,
  isMember,
  isRunning,
  isWhole,
  listPublicationsOf,
  listRunningNames,
  type Model,
  mayHaveExpired,
  members,
  namesIn,
  publicAddress,
  runningMembers,
  type Token,
  type TokenKind,
  unjoinedState,
  WORKLOAD_NAMES,
  type Workload,
  withoutPublications,
  workloadsOn,
} from './model.ts';
import { NEIGHBOUR_OPERATIONS, repairNeighbours } from './neighbour-operations.ts';
import { hostsIfHealthy, type Operation, on, type Step, usableHosts, withAdmin } from './step.ts';

const WORKLOAD_IDS = ['w1', 'w2', 'w3', 'w4', 'w5'];
/** The options of a token whose workers may run any of the workloads and VMs. */
const ALL_GRANTS = [...WORKLOAD_NAMES, 'app1', 'app2'].map((name) => ` --grant ${name}`).join('');
const VM_IDS = ['vm1', 'vm2'];

/** Calls `steps` for each connected workload of a kind whose host can save a change. */
function withWorkloads(
  model: Model,
  kind: Workload['kind'],
  steps: (workload: Workload, host: Host) => Step[],
): Step[] {
  return usableHosts(model).flatMap((host) =>
    workloadsOn(model, host)
      .filter((workload) => workload.kind === kind && !workload.isPortDown)
      // The manual does not say for how long a withdrawn grant keeps an address cut off.
      .filter(({ withdrawn = [] }) => withdrawn.length === 0)
      .flatMap((workload) => steps(workload, host)),
  );
}

const unusedId = (model: Model, ids: readonly string[]): string[] =>
  ids.filter((id) => model.workloads.every((workload) => workload.id !== id)).slice(0, 1);

function forget(model: Model, workload: Workload): void {
  model.workloads = model.workloads.filter((other) => other !== workload);
}

// Membership

const FOUNDER = 'host1';

const launchOptions = ({ environment }: Model): string =>
  environment.usesKernelPath ? ' --trusted-subnets 192.0.2.0/24' : '';

/** Returns the peer in a host's join command. Within a site, it is the private address. */
function peerOf({ environment }: Model, host: Host, admin: Host): string {
  if (uplinkOf(host) === uplinkOf(admin)) return privateAddress(admin);
  return environment.joinsByName ? `${admin.id}.example.com` : publicAddress(admin);
}

function joinCommand(
  model: Model,
  host: Host,
  admin: Host,
  tokenOptions: string,
  options = '',
  peer = admin,
) {
  const token = `$(on ${admin.id} weave join-token${tokenOptions} 2>&1 | grep -o 'weave-[^ ]*')`;
  return on(host, `echo ${token} | weave join ${peerOf(model, host, peer)}${options}`);
}

/** Returns the commands that delete a host's workloads. */
const deleteWorkloads = (model: Model, host: Host): string[] =>
  workloadsOn(model, host).map(({ id, kind }) =>
    kind === 'vm' ? `stop_vm ${id}` : `delete_workload ${host.id} ${id}`,
  );

/**
 * Updates the model for a host whose key is no longer valid.
 * @param isReplaced Whether a new host inherits its grants and publications.
 */
function endMembership(model: Model, host: Host, isReplaced = false): void {
  // The manual does not say what becomes of these settings if the host joins again.
  if (isGateway(model, host) || host.formerNames.length > 0) host.joinedWith = null;
  // Removing an admin replaces the CA key, and that may also happen while a host is absent.
  const mayLackProof = isAdmin(host) || !isRunning(host);
  host.formerLans = (mayLackProof ? model.routes : [])
    .filter((route) => route.gateway === host.id && route.isApproved && !route.masquerades)
    .map(({ lan }) => lan);
  model.routes = model.routes.filter(({ gateway }) => gateway !== host.id);
  model.tokens = model.tokens.filter(({ issuer }) => issuer !== host.id);
  for (const other of model.hosts) if (other.exit === host.id) other.exit = 'gone';
  if (host.id === FOUNDER) model.hasFounderToken = false;
  if (!isReplaced) dropRecordsOf(model, host);
  forgetWithdrawnGrants(model, host);
}

/** Forgets the withdrawn grants of one host, which names its key, or those of all hosts. */
function forgetWithdrawnGrants(model: Model, only?: Host): void {
  for (const other of model.hosts) {
    const { withdrawnGrants = [] } = other.ruleSet;
    const kept = only === undefined ? [] : withdrawnGrants.filter(({ host }) => host !== only.id);
    other.ruleSet = { ...other.ruleSet, withdrawnGrants: kept };
  }
}

/** Ends a host's grants and publications. */
function dropRecordsOf(model: Model, host: Host): void {
  for (const other of model.hosts) {
    const ruleSet = withoutPublications(other.ruleSet, listPublicationsOf(other.ruleSet, host));
    other.ruleSet = { ...ruleSet, grants: ruleSet.grants.filter((each) => each.host !== host.id) };
  }
}

function erase(model: Model, host: Host, isReplaced = false): void {
  endMembership(model, host, isReplaced);
  endWithdrawals(model, ({ judge }) => judge === host.id);
  for (const workload of workloadsOn(model, host)) forget(model, workload);
  Object.assign(host, unjoinedState());
}

function rotatePassword(model: Model, admin: Host): void {
  forgetWithdrawnGrants(model);
  for (const token of model.tokens) token.isValid = false;
  model.hasFounderToken = false;
  for (const other of members(model).filter((host) => host !== admin && isAdmin(host))) {
    // An entry for `*` takes the place of the former admin flag (spec/protocol.md 5).
    Object.assign(other, { role: 'worker', isDemoted: !other.hasFullGrant });
  }
}

function remove(model: Model, host: Host, admin: Host, keepsToken = false): void {
  const token = tokenOf(model, host);
  if (token !== undefined && !keepsToken) token.isValid = false;
  endMembership(model, host);
  if (isAdmin(host)) rotatePassword(model, admin);
  host.role = 'removed';
}

const ADMIN = {
  role: 'admin',
  kind: 'permanent',
  mayOwnLargeRange: true,
  isDemoted: false,
} as const;

/** Returns whether the other members can stay connected and in control without a host. */
function isDispensable(model: Model, host: Host): boolean {
  const others = members(model).filter((other) => other !== host);
  return model.cuts.length === 0 && others.some((other) => isAdmin(other) && !isHome(other));
}

export function foundNetwork(model: Model): Step {
  const host = hostById(model, FOUNDER);
  return {
    title: host.id,
    commands: [`found_network ${host.id}${launchOptions(model)}`],
    apply: () => Object.assign(host, { ...ADMIN, router: 'running' }),
  };
}

/** A permanent host's routes stay approved after `weave reset`, and pass to its replacement. */
function revokeApprovals(model: Model, host: Host): string[] {
  const admin = members(model).find((other) => other !== host && isAdmin(other));
  if (admin === undefined || host.kind !== 'permanent') return [];
  return model.routes
    .filter(({ gateway, isApproved }) => gateway === host.id && isApproved)
    .map(({ lan }) => on(admin, `weave route revoke ${subnetOf(lan)} ${host.name}`));
}

/** Publications also outlast `weave reset`, after which a server cannot confirm their removal. */
function removePublications(model: Model, host: Host): string[] {
  const admin = members(model).find((other) => other !== host && isAdmin(other));
  if (admin === undefined || host.kind !== 'permanent') return [];
  return listPublicationsOf(admin.ruleSet, host).map((publication) =>
    on(admin, unpublishCommand(model, publication)),
  );
}

const listResets: Operation = (model) =>
  [
    ...hostsIfHealthy(model).filter((host) => isDispensable(model, host)),
    ...model.hosts.filter((host) => host.role === 'removed' && isRunning(host)),
  ].map((host) => ({
    title: host.id,
    commands: [
      ...removePublications(model, host),
      on(host, 'weave reset'),
      ...revokeApprovals(model, host),
      ...deleteWorkloads(model, host),
    ],
    apply() {
      const heirs = members(model).filter(({ kind }) => kind === 'permanent');
      for (const heir of heirs) heir.mayOwnLargeRange ||= isMember(host) && host.mayOwnLargeRange;
      erase(model, host);
    },
  }));

const MEMBERSHIP: Record<string, Operation> = {
  join: (model) =>
    withNewHost(model, (host, admin) =>
      (['worker', 'admin'] as const).map((role) => {
        const name = `${host.id}-${model.serial}`;
        const options = ` --nickname ${name}${launchOptions(model)}`;
        return {
          title: `${host.id} through ${admin.id} as ${role}`,
          commands: [
            joinCommand(model, host, admin, role === 'admin' ? ' --admin' : ALL_GRANTS, options),
          ],
          apply() {
            model.serial += 1;
            const worker = { name, role, router: 'running', hasTokenGrants: true };
            Object.assign(host, worker, role === 'admin' && ADMIN);
          },
        };
      }),
    ),
  promote: (model) =>
    withAdmin(model, members(model), (host, admin) =>
      isAdmin(host) || !canDial(model, host, admin)
        ? []
        : [
            {
              title: `${host.id} through ${admin.id}`,
              commands: [joinCommand(model, host, admin, ' --admin')],
              apply: () => Object.assign(host, ADMIN),
            },
          ],
    ),
  reset: listResets,
  remove: (model) =>
    withAdmin(model, members(model), (host, admin) =>
      host === admin || isHome(admin) || !isDispensable(model, host)
        ? []
        : [
            {
              title: `${host.id} by ${admin.id}`,
              commands: [on(admin, `weave remove --yes ${host.name}`)],
              apply: () => remove(model, host, admin),
            },
          ],
    ),
  reinstall: (model) =>
    withAdmin(model, members(model), (host, admin) => {
      if (!canDial(model, host, admin) || !isDispensable(model, host)) return [];
      const { name, formerNames } = host;
      if (formerNames.length > 0) return [];
      const tokenOptions = `${isAdmin(host) ? ' --admin' : ''} --replace ${name}`;
      return [
        {
          title: `${host.id} through ${admin.id}`,
          commands: [
            on(host, 'weave stop'),
            ...revokeApprovals(model, host),
            ...deleteWorkloads(model, host),
            `power_off ${host.id}; erase_disk ${host.id}; power_on ${host.id}`,
            joinCommand(model, host, admin, tokenOptions, launchOptions(model)),
          ],
          apply() {
            const { role, mayOwnLargeRange, isDemoted, hasFullGrant, hasTokenGrants } = host;
            erase(model, host, true);
            boot(host);
            Object.assign(host, {
              role,
              mayOwnLargeRange,
              // The replacement of a former admin inherits only its grant.
              hasFullGrant: hasFullGrant || isDemoted,
              hasTokenGrants,
            });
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
      .filter((host) => isAdmin(host) && !isHome(host))
      .map((admin) => ({
        title: admin.id,
        commands: [on(admin, 'weave password rotate --yes')],
        apply: () => rotatePassword(model, admin),
      })),
  'connect-and-forget': (model) =>
    withAdmin(model, members(model), (host, admin) =>
      canDial(model, host, admin)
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

// Handing over

/** The seconds after which the operator interrupts a hand-over. They span its phases. */
const INTERRUPTIONS = [0.5, 1, 1.5, 2];

/** Makes a host the only admin. The former one keeps only the names in rules that it runs. */
function handOver(model: Model, host: Host, former: Host): void {
  rotatePassword(model, former);
  Object.assign(host, { ...ADMIN, router: 'running' });
  Object.assign(former, { role: 'worker', hasFullGrant: false, hasTokenGrants: false });
  const { ruleSet } = former;
  const names = listRunningNames(model, former).filter((name) =>
    namesIn(ruleSet.rules).includes(name),
  );
  const grants = [
    ...ruleSet.grants,
    ...names
      .filter((name) => !isGranted(former, name, former))
      .map((name) => ({ host: former.id, name })),
  ];
  former.ruleSet = { ...ruleSet, version: ruleSet.version + 1, grants };
}

/** Lists the ways in which a new host or a worker takes the network over from its only admin. */
function listHandOvers(model: Model, host: Host, admin: Host): Step[] {
  if (members(model).filter(isAdmin).length > 1 || !canDial(model, host, admin)) return [];
  // The manual does not say whether a host runs the name that it reserves for a stopped VM.
  if (workloadsOn(model, admin).some((vm) => !vm.isRunning && isProtected(vm, admin))) return [];
  const isNew = !isMember(host);
  const name = isNew ? `${host.id}-${model.serial}` : host.name;
  const options = isNew ? ` --nickname ${name}${launchOptions(model)}` : '';
  const isFounders = model.hasFounderToken && admin.id === FOUNDER;
  const token = isFounders ? 'founder' : `token${model.serial}`;
  const join = (prefix = ''): string =>
    on(
      host,
      `echo $(token_of ${token}) | ${prefix}weave join ${peerOf(model, host, admin)}${options}`,
    );
  return [null, null, ...INTERRUPTIONS].map((seconds) => ({
    title: `${admin.id} to ${host.id}${seconds === null ? '' : `, interrupted after ${seconds} s`}`,
    commands: [
      ...(isFounders ? [] : [`issue_token ${admin.id} ${token} --hand-over`]),
      ...(seconds === null ? [] : [`${join(`timeout --signal=INT ${seconds} `)} || true`]),
      join(),
    ],
    apply() {
      model.serial += 1;
      host.name = name;
      handOver(model, host, admin);
    },
  }));
}

/** The ways to get a worker that has no grants. */
const UNTRUSTED_WORKERS: Record<string, Operation> = {
  'hand-over': (model) =>
    withAdmin(model, [...listNewHosts(model), ...members(model)], (host, admin) =>
      listHandOvers(model, host, admin),
    ),
  /** Any member forwards a join, so the admin may be behind NAT. */
  'join-without-grants': (model) =>
    withAdmin(model, listNewHosts(model), (host, admin) =>
      members(model)
        .filter((peer) => canDial(model, host, peer))
        .map((peer) => {
          const name = `${host.id}-${model.serial}`;
          const options = ` --nickname ${name}${launchOptions(model)}`;
          return {
            title: `${host.id} through ${peer.id} with a token of ${admin.id}`,
            commands: [joinCommand(model, host, admin, '', options, peer)],
            apply() {
              model.serial += 1;
              Object.assign(host, { name, role: 'worker', router: 'running' });
            },
          };
        }),
    ),
};

// Hosts that come and go

const SHORT_TIMEOUT_SECONDS = 20;
/** The least that `--remove-after` accepts, which the outage scenarios use. */
const SHORTEST_TIMEOUT_SECONDS = 3;

function tokenOptionsOf({ environment }: Model, { kind }: Token): string {
  const seconds = environment.hasOutages ? SHORTEST_TIMEOUT_SECONDS : SHORT_TIMEOUT_SECONDS;
  const timeout = kind === 'ephemeral' ? '1d' : `${seconds}s`;
  return kind === 'permanent' ? '' : ` --ephemeral --remove-after ${timeout}`;
}

/** Waits for a silent host's sessions to time out, within a minute, and then for its expiry. */
const OUTLAST_TIMEOUT = ['sleep 30', 'sleep 30', `sleep ${SHORT_TIMEOUT_SECONDS + 5}`];

const isShortLived = ({ kind }: Host): boolean => kind === 'short-lived';

/** Disables a lasting fault while it could make a host expire at an unpredictable time. */
const unlessHostsExpire =
  (operation: Operation): Operation =>
  (model) =>
    members(model).some(isShortLived) ? [] : operation(model);

/** Returns whether a host can be a gateway. An expiry would end its routes' approval. */
const canOfferRoutes = ({ environment }: Model, host: Host): boolean =>
  !(environment.hasOutages && isShortLived(host));

const tokenOf = ({ tokens }: Model, { joinedWith }: Host): Token | undefined =>
  tokens.find(({ id }) => id === joinedWith?.token);

/** Returns whether a host's token is still valid, and its issuer still has the same address. */
function canRejoin(model: Model, host: Host): boolean {
  const token = tokenOf(model, host);
  if (!token?.isValid) return false;
  return (
    host.joinedWith?.command.includes(`${peerOf(model, host, hostById(model, token.issuer))} `) ===
    true
  );
}

const isGateway = ({ routes }: Model, { id, offersExit }: Host): boolean =>
  offersExit || routes.some(({ gateway }) => gateway === id);

const REJOINED = { role: 'worker', hasExpired: false, hasRejoined: true } as const;

const listNewHosts = ({ hosts }: Model): Host[] =>
  hosts.filter(({ role, isPowered }) => role === null && isPowered);

/** Calls `steps` for each host that has not joined, and each admin that it can dial. */
const withNewHost = (model: Model, steps: (host: Host, admin: Host) => Step[]): Step[] =>
  withAdmin(model, listNewHosts(model), (host, admin) =>
    canDial(model, host, admin) ? steps(host, admin) : [],
  );

/** Returns the step in which a host presents a reusable token, after issuing it if it is new. */
function joinWithToken(model: Model, host: Host, token: Token, waits = false): Step {
  const admin = hostById(model, token.issuer);
  const isNew = !model.tokens.includes(token);
  const name = `${host.id}-${model.serial}`;
  const options = `--nickname ${name}${launchOptions(model)}${waits ? ' --wait 1m' : ''}`;
  const command = on(
    host,
    `echo $(token_of ${token.id}) | weave join ${peerOf(model, host, admin)} ${options}`,
  );
  const tokenOptions = `--ttl 1d --uses 100${tokenOptionsOf(model, token)}`;
  const issue = `issue_token ${admin.id} ${token.id} ${tokenOptions}${ALL_GRANTS}`;
  const bootAdminLater = `${command} & sleep 4; ${on(admin, 'weave launch')}; wait $!`;
  return {
    title: `${host.id} with ${isNew ? `a new ${token.kind} token of ${admin.id}` : token.id}`,
    commands: [
      ...(isNew ? [issue] : []),
      ...(waits ? [on(admin, 'weave stop'), bootAdminLater] : [command]),
    ],
    outcome: token.isValid ? 'succeeds' : 'is-refused',
    apply() {
      model.serial += 1;
      if (isNew) model.tokens.push(token);
      const joinedWith = { token: token.id, name, command };
      Object.assign(host, {
        name,
        role: 'worker',
        router: 'running',
        kind: token.kind,
        hasTokenGrants: true,
        joinedWith,
      });
    },
  };
}

/** Lists the joins with the valid tokens, and with a new token of each of the given kinds. */
const listJoins = (model: Model, kinds: readonly TokenKind[], waits = false): Step[] =>
  withNewHost(model, (host, { id: issuer }) =>
    [
      ...model.tokens.filter((token) => token.issuer === issuer && token.isValid),
      ...kinds.map((kind) => ({ id: `token${model.serial}`, issuer, kind, isValid: true })),
    ]
      .filter(({ kind }) => kind !== 'short-lived' || model.cuts.length === 0)
      .map((token) => joinWithToken(model, host, token, waits)),
  );

const FLEET: Record<string, Operation> = {
  'join-with-token': (model) => listJoins(model, ['permanent', 'ephemeral', 'short-lived']),
  'join-before-admin': unlessHostsExpire((model) =>
    listJoins(model, ['permanent', 'ephemeral'], true),
  ),
  'join-with-revoked-token': (model) =>
    withNewHost(model, (host, admin) =>
      model.tokens
        .filter(({ issuer, isValid }) => issuer === admin.id && !isValid)
        .map((token) => joinWithToken(model, host, token)),
    ),
  'revoke-token': (model) =>
    hostsIfHealthy(model)
      .filter(isAdmin)
      .flatMap((admin) =>
        model.tokens
          .filter(({ isValid }) => isValid)
          .filter(
            ({ id, issuer }) =>
              issuer === admin.id || members(model).some((host) => host.joinedWith?.token === id),
          )
          .map((token) => ({
            title: `${token.id} by ${admin.id}`,
            commands: [on(admin, `weave join-token revoke $(token_of ${token.id})`)],
            apply: () => Object.assign(token, { isValid: false }),
          })),
      ),
  /** An autoscaler deletes one of its workers, which frees the machine for another join. */
  'scale-down': (model) =>
    listResets(model).filter(({ title }) => hostById(model, title).joinedWith !== null),
  expire: (model) =>
    hostsIfHealthy(model)
      .filter((host) => isShortLived(host) && isDispensable(model, host))
      .flatMap((host) =>
        ['loses power', 'is stopped'].map((how) => ({
          title: `${host.id} ${how}`,
          commands: [
            ...(how === 'is stopped' ? [on(host, 'weave stop')] : []),
            ...powerOff(model, host),
            `sleep ${SHORT_TIMEOUT_SECONDS}`,
          ],
          apply() {
            losePower(model, host);
            endMembership(model, host);
            Object.assign(host, { role: 'removed', hasExpired: true });
          },
        })),
      ),
  /** An admin loses all other hosts for longer than their timeout. */
  'isolate-admin': (model) =>
    hostsIfHealthy(model)
      .filter((admin) => isAdmin(admin) && model.cuts.length === 0)
      .filter(() => members(model).length > 2 && members(model).some(isShortLived))
      .filter(() =>
        members(model)
          .filter(isShortLived)
          .every((host) => canRejoin(model, host) && !isGateway(model, host)),
      )
      .map((admin) => {
        const step = partition(
          model,
          admin,
          members(model).filter((host) => host !== admin),
        );
        return { ...step, commands: [...step.commands, ...OUTLAST_TIMEOUT] };
      }),
  /** A host that has expired or been removed repeats its join, whether or not its router runs. */
  'join-again': (model) =>
    withAdmin(model, model.hosts, (host, admin) => {
      const { role, joinedWith, name, isPowered } = host;
      const token = tokenOf(model, host);
      if (role !== 'removed' || joinedWith?.name !== name || token?.issuer !== admin.id) return [];
      // A name that a rule mentions stays reserved.
      const isReserved = admin.ruleSet.rules.some(({ from, to }) => [from, to].includes(name));
      const isReachable =
        model.cuts.length === 0 && joinedWith.command.includes(`${peerOf(model, host, admin)} `);
      if (isReserved || !isReachable || workloadsOn(model, host).length > 0) return [];
      if (!token.isValid && !isPowered) return [];
      return [
        {
          title: host.id,
          commands: [...(isPowered ? [] : [`power_on ${host.id}`]), joinedWith.command],
          outcome: token.isValid ? 'succeeds' : 'is-refused',
          apply() {
            if (!isPowered) boot(host);
            Object.assign(host, { ...REJOINED, kind: token.kind });
          },
        },
      ];
    }),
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
        commands: [
          ...commands.map((command) => on(host, command)),
          `renew_leases_if_advised ${host.id}`,
        ],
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
          model.abandonedLeases += 1;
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
        if (!canOfferRoutes(model, host)) return [];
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
              `renew_leases_if_advised ${host.id}`,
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
            commands: [
              on(host, `weave route ${verb} ${subnetOf(lan)}`),
              `renew_leases_if_advised ${host.id}`,
            ],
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
      .filter((host) => canOfferRoutes(model, host))
      // At least one host must be left to use the exit nodes.
      .filter((host) => members(model).some((other) => other !== host && !other.offersExit))
      .map((host) => ({
        title: host.id,
        commands: [on(host, 'weave route add default'), `renew_leases_if_advised ${host.id}`],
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
        .filter(({ offersExit }) => offersExit && !host.offersExit && !hasVpn(host))
        .map((exit) => ({
          title: `${host.id} through ${exit.id}`,
          commands: [
            on(host, `weave route use ${exit.name}`),
            `renew_leases_if_advised ${host.id}`,
          ],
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

function losePower(model: Model, host: Host): void {
  loseMemory(model, host);
  Object.assign(host, { isPowered: false, router: 'killed' });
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

const powerOn = (host: Host): string[] => [
  `power_on ${host.id}`,
  ...(host.exit === null ? [] : [`is_internet_blocked ${host.id}`]),
  on(host, 'weave launch'),
];

/** Creates an operation that has one step for each running member that can save its state. */
const onAnyHost =
  (step: (host: Host, model: Model) => Omit<Step, 'title'>): Operation =>
  (model) =>
    usableHosts(model).map((host) => ({ title: host.id, ...step(host, model) }));

const killRouter = (host: Host): string => on(host, `kill -KILL $(router_pid ${host.id})`);

const crashAndRestart = onAnyHost((host) => ({
  commands: [killRouter(host), on(host, 'weave launch')],
}));

const RESTARTS: Record<string, Operation> = {
  stop: unlessHostsExpire(
    onAnyHost((host) => ({
      commands: [on(host, 'weave stop')],
      apply: () => Object.assign(host, { router: 'stopped' }),
    })),
  ),
  kill: unlessHostsExpire(
    onAnyHost((host) => ({
      commands: [killRouter(host)],
      apply: () => Object.assign(host, { router: 'killed' }),
    })),
  ),
  'crash-and-restart': crashAndRestart,
  upgrade: (model) =>
    hostsIfHealthy(model).map((host) => ({
      title: host.id,
      commands: [on(host, 'weave launch --take-over')],
    })),
  'launch-again': onAnyHost((host) => ({ commands: [on(host, 'weave launch')] })),
  'launch-with-option': (model) =>
    hostsIfHealthy(model).flatMap((host) =>
      [2, 3].map((ttl) => {
        const launch = on(host, `weave launch --dns-ttl ${ttl}`);
        const verify = `test "$(on ${host.id} weave report -f {{.DNS.TTL}})" = ${ttl}`;
        return { title: `TTL ${ttl} on ${host.id}`, commands: [launch, verify] };
      }),
    ),
  'lose-power': unlessHostsExpire(
    onAnyHost((host, model) => ({
      commands: powerOff(model, host),
      apply: () => losePower(model, host),
    })),
  ),
  'lose-other-hosts': unlessHostsExpire((model) =>
    hostsIfHealthy(model)
      .filter((admin) => isAdmin(admin) && members(model).length > 2)
      .map((admin) => {
        const others = members(model).filter((host) => host !== admin);
        return {
          title: `than ${admin.id}`,
          commands: others.flatMap((host) => powerOff(model, host)),
          apply() {
            for (const host of others) losePower(model, host);
          },
        };
      }),
  ),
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
  if (model.workloads.some(({ withdrawn }) => withdrawn?.length)) return [];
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
  const attachments = workloads.filter(({ kind }) => kind === 'namespace').map(attachCommand);
  const cases: [string, string[]][] = [
    ['ipam.json', []],
    ['ipam.journal', []],
    ['workloads.json', attachments],
    ['state.json', settings],
  ];
  // Without both files, a VM is nameless until it renews its lease.
  if (attachments.length === workloads.length)
    cases.push(['{workloads,state}.json', [...settings, ...attachments]]);
  return cases;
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
    commands: [on(host, 'nft flush ruleset'), ...repairNeighbours(host)],
    apply: () => Object.assign(host, { blocksInternet: false }),
  })),
  'flush-routing-rules': onAnyHost((host) => ({
    commands: [
      on(host, 'ip rule flush; ip rule add priority 32766 table main'),
      on(host, 'ip route flush table 22352 2>/dev/null || true'),
      ...repairNeighbours(host),
    ],
  })),
  'delete-bridge': onAnyHost((host) => ({ commands: [on(host, 'ip link del weave')] })),
  'set-bridge-down': onAnyHost((host) => ({ commands: [on(host, 'ip link set weave down')] })),
  /** An expired host cannot rejoin until it and its admin can save the result. */
  'fill-disk': (model) =>
    model.hosts.some((host) => mayHaveExpired(model, host))
      ? []
      : onAnyHost((host) => ({
          commands: [on(host, '! cat /dev/zero >/var/lib/weave/filler 2>/dev/null')],
          apply: () => Object.assign(host, { isDiskFull: true }),
        }))(model),
};

const partition = (model: Model, host: Host, side: readonly Host[]): Step => ({
  title: `${host.id} from ${side.map(({ id }) => id).join(' ')}`,
  commands: side.map(({ id }) => `cut_link ${host.id} ${id}`),
  apply: () => model.cuts.push(...side.map(({ id }) => [host.id, id] as const)),
});

const hostsAtSiteOf = (model: Model, { site }: Host): Host[] =>
  model.hosts.filter((host) => host.site === site);

const NETWORK_FAULTS: Record<string, Operation> = {
  partition: unlessHostsExpire((model) =>
    runningMembers(model).flatMap((host) => {
      const others = members(model).filter((other) => other !== host);
      return [others, ...others.map((other) => [other])].map((side) =>
        partition(model, host, side),
      );
    }),
  ),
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
  'change-address': unlessHostsExpire((model) =>
    hostsIfHealthy(model)
      .filter((host) => {
        // Either the host can dial another one, or the others find its new address in DNS.
        const hasAnchor = members(model).some((other) => other !== host && !isHome(other));
        const isFound = model.environment.joinsByName && host.id === 'host1' && !isHome(host);
        return model.cuts.length === 0 && (hasAnchor || isFound);
      })
      .map((host) => ({
        title: host.id,
        commands: [
          `set_address ${host.id} ${publicAddress({ ...host, hasMoved: !host.hasMoved })}`,
        ],
        apply() {
          for (const moved of isHome(host) ? hostsAtSiteOf(model, host) : [host])
            moved.hasMoved = !moved.hasMoved;
        },
      })),
  ),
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
  'remove-dead-hosts': (model) => {
    const dead = members(model).filter(({ isPowered }) => !isPowered);
    const isRestHealthy = usableHosts(model).length + dead.length === members(model).length;
    if (dead.length === 0 || !isRestHealthy || model.cuts.length > 0) return [];
    const names = dead.map(({ name }) => name).join(' ');
    return runningMembers(model)
      .filter((admin) => isAdmin(admin) && !isHome(admin))
      .flatMap((admin) =>
        (dead.some(isAdmin) ? [''] : ['', ' --keep-token']).map((option) => ({
          title: `${dead.map(({ id }) => id).join(' ')} by ${admin.id}${option}`,
          commands: [on(admin, `weave remove --yes${option} ${names}`)],
          apply() {
            for (const host of dead) remove(model, host, admin, option !== '');
          },
        })),
      );
  },
  'power-on': (model) =>
    // A removed host has to reach a member to learn of its removal.
    (isWhole(model) && model.cuts.length === 0 ? model.hosts : members(model))
      .filter(({ isPowered }) => !isPowered)
      .filter(
        (host) =>
          !host.hasExpired || canRejoin(model, host) || tokenOf(model, host)?.isValid === false,
      )
      .map((host) => ({
        title: host.id,
        commands: powerOn(host),
        apply() {
          boot(host);
          if (host.hasExpired && canRejoin(model, host)) Object.assign(host, REJOINED);
        },
      })),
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

// Outages

/** Lists the steps only while no other outage lasts, because the promise is about one at a time. */
const outage =
  (operation: Operation): Operation =>
  (model) =>
    hasOutage(model) ? [] : operation(model);

/** Returns the members at each site. */
const listSites = (model: Model): Host[][] =>
  [...new Set(members(model).map(({ site }) => site))].map((site) =>
    members(model).filter((host) => host.site === site),
  );

const idsOf = (hosts: readonly Host[]): string => hosts.map(({ id }) => id).join(' ');

const loseHosts = (model: Model, hosts: readonly Host[]): Step => ({
  title: idsOf(hosts),
  commands: hosts.flatMap((host) => powerOff(model, host)),
  apply() {
    for (const host of hosts) losePower(model, host);
  },
});

function cutSites(model: Model, near: readonly Host[], far: readonly Host[]): Step {
  const pairs = near.flatMap((a) => far.map((b) => [a, b] as const));
  return {
    title: `${idsOf(near)} from ${idsOf(far)}`,
    commands: [...new Set(pairs.map(([a, b]) => `cut_link ${uplinkOf(a)} ${uplinkOf(b)}`))],
    apply: () => model.cuts.push(...pairs.map(([a, b]) => [a.id, b.id] as const)),
  };
}

export const LOSSES: Record<string, Operation> = {
  'lose-host': outage((model) =>
    // The first host is the most likely one to matter.
    [...members(model).slice(0, 1), ...members(model)].map((host) => loseHosts(model, [host])),
  ),
  'lose-site': outage((model) =>
    listSites(model).flatMap((site) => (site.length > 1 ? loseHosts(model, site) : [])),
  ),
  /** A site loses its link to one other site, or to all of them. */
  'cut-sites': outage((model) =>
    listSites(model).flatMap((site, index, sites) => {
      const others = sites.toSpliced(index, 1);
      const sides = others.length > 1 ? [others.flat(), ...others] : others;
      return sides.map((side) => cutSites(model, site, side));
    }),
  ),
};

/** Creates an operation on the gateway of each matching site. It leaves the model unchanged. */
const onGateway = (
  matches: (host: Host) => boolean,
  command: (gateway: string, hosts: readonly Host[]) => string,
): Operation =>
  unlessHostsExpire(
    outage((model) =>
      model.hosts
        .filter((host) => host.id === host.site && matches(host))
        .map((host) => ({
          title: gatewayOf(host),
          commands: [command(gatewayOf(host), hostsAtSiteOf(model, host))],
        })),
    ),
  );

/** The second octets of subnets at the start, in the middle and at the end of 10.32.0.0/12. */
const NEW_SUBNETS = [33, 39, 46];

const OUTAGES: Record<string, Operation> = {
  ...LOSSES,
  'flush-nat': onGateway(isHome, (gateway) => `flush_nat ${gateway}`),
  'reboot-gateway': onGateway(
    isHome,
    (gateway) => `cut_line ${gateway}; sleep 20; flush_nat ${gateway}; restore_line ${gateway}`,
  ),
  'change-prefix': onGateway(
    (host) => isHome(host) && host.hasGlobalIpv6 === true,
    (gateway, hosts) => `next_ipv6_prefix ${gateway} ${idsOf(hosts)}`,
  ),
  'restart-in-outage': unlessHostsExpire((model) =>
    hasOutage(model) ? crashAndRestart(model) : [],
  ),
  /** Ends the outage. No host needs more than its boot. */
  'end-outage': (model) => {
    const lost = members(model).filter(({ isPowered }) => !isPowered);
    if (lost.length === 0 && model.cuts.length === 0) return [];
    return [
      {
        title: 'all',
        commands: lost.length > 0 ? lost.flatMap(powerOn) : ['restore_links'],
        apply() {
          model.cuts = [];
          for (const host of lost) boot(host);
        },
      },
    ];
  },
  'join-fleet': (model) => listJoins(model, ['short-lived']),
  'use-new-subnet': (model) =>
    runningMembers(model).flatMap((host) =>
      NEW_SUBNETS.map((octet) => ({
        title: `of 10.${octet}.0.0/16 on ${host.id}`,
        commands: [`try_subnet ${host.id} 10.${octet}.${100 + model.serial}`],
        mayNeedAbsentOwner: host.id,
        apply() {
          model.serial += 1;
          host.mayOwnLargeRange = true;
        },
      })),
    ),
  /** Unlike an expired host, a removed one must stay out although its token is valid. */
  'remove-from-fleet': outage((model) =>
    withAdmin(model, members(model).filter(isShortLived), (host, admin) =>
      members(model).length > 3
        ? [
            {
              title: `${host.id} by ${admin.id}`,
              commands: [on(admin, `weave remove --yes --keep-token ${host.name}`)],
              apply: () => remove(model, host, admin, true),
            },
          ]
        : [],
    ),
  ),
  /** An admin removes all other hosts, and founds a new network. They must stay out of it. */
  'start-over': outage((model) =>
    members(model)
      .filter((admin) => isAdmin(admin) && !isHome(admin) && members(model).length > 1)
      .map((admin) => {
        const others = members(model).filter((host) => host !== admin);
        return {
          title: admin.id,
          commands: [
            on(admin, `weave remove --yes ${others.map(({ name }) => name).join(' ')}`),
            on(admin, 'weave reset'),
            ...deleteWorkloads(model, admin),
            on(admin, 'weave launch'),
            // A router that has been refused waits for minutes before it dials again.
            ...others.map((host) => on(host, 'weave stop; weave launch')),
            'sleep 3',
          ],
          apply() {
            for (const host of others) remove(model, host, admin);
            erase(model, admin);
            Object.assign(admin, { ...ADMIN, name: admin.id, router: 'running' });
          },
        };
      }),
  ),
  /** A host with a protected VM loses its state directory, and is replaced while the VM runs. */
  'empty-state': outage((model) =>
    withAdmin(model, members(model), (host, admin) => {
      const workloads = workloadsOn(model, host);
      const hasRoutes = model.routes.length > 0 || host.offersExit || host.exit !== null;
      const isPossible =
        workloads.some((workload) => workload.kind === 'vm' && isProtected(workload, host)) &&
        workloads.every((workload) => workload.isRunning) &&
        model.tokens.every(({ issuer }) => issuer !== host.id) &&
        canDial(model, host, admin);
      if (!isPossible || hasRoutes || isShortLived(host)) return [];
      const namespaces = workloads.filter(({ kind }) => kind === 'namespace');
      const tokenOptions = `${isAdmin(host) ? ' --admin' : ''} --replace ${host.name}`;
      return [
        {
          title: `${host.id} through ${admin.id}`,
          commands: [
            killRouter(host),
            on(host, 'rm -rf /var/lib/weave/*'),
            joinCommand(model, host, admin, tokenOptions),
            // The pause gives unprotected traffic time to arrive.
            'sleep 2',
            ...namespaces.map((workload) => on(host, attachCommand(workload))),
            'renew_leases',
          ],
        },
      ];
    }),
  ),
};

/** The operations, in groups that the generator enables or disables together. */
export const FEATURES = {
  ...{ MEMBERSHIP, FLEET, WORKLOADS, VMS, RULES, ROUTES, EXIT_NODES },
  // A grant matters only to a worker whose token had none, and mostly for the names in rules.
  GRANTS: { ...UNTRUSTED_WORKERS, ...GRANTS, allow: RULES['allow'] },
  PUBLICATIONS: { ...PUBLICATIONS, allow: RULES['allow'] },
};
export const FAULTS = { RESTARTS, HOST_FAULTS, NETWORK_FAULTS };

export const OPERATIONS: Readonly<Record<string, Operation>> = Object.assign(
  {},
  ...Object.values(FEATURES),
  ...Object.values(FAULTS),
  REPAIRS,
  OUTAGES,
  NEIGHBOUR_OPERATIONS,
);
