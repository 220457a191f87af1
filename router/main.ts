/**
 * The entry point of the `weaver` daemon. It reads the options, starts the router and stops it on a
 * signal.
 */

import { on } from 'node:events';
import { hostname } from 'node:os';
import { type KubernetesNode, prepareKubernetes } from '../features/kubernetes/index.ts';
import { DEFAULT_DB_PREFIX } from '../lib/api/host-resource-names.ts';
import { readKnownPasswords, readPendingJoin } from '../lib/api/join/io/join-files.ts';
import type { LaunchPlan, RequestedSettings } from '../lib/api/settings-endpoint.ts';
import { equalBytes } from '../lib/core/bytes.ts';
import { systemClock } from '../lib/core/clock.ts';
import { errorCode, WeaveError } from '../lib/core/errors.ts';
import { HealthTracker } from '../lib/core/health-tracker.ts';
import { readPackageVersion } from '../lib/core/io/package-file.ts';
import { findUnmetRouterRequirement } from '../lib/core/io/router-requirements.ts';
import { Scheduler } from '../lib/core/io/scheduler.ts';
import { createForwardingLogger, type Logger, silentLogger } from '../lib/core/log.ts';
import { formatPeerName, type PeerName } from '../lib/core/peer-name.ts';
import { setPodState } from '../lib/core/pod-advice.ts';
import { Scope } from '../lib/core/scope.ts';
import { isOnlyAdmin, type OtherMember } from '../lib/health/only-admin.ts';
import { disableCoreDumps } from '../lib/sys/core-dumps.ts';
import { LogFile } from '../lib/sys/log-file.ts';
import { systemRandom } from '../lib/sys/random.ts';
import { concealSecrets, type UnredactedArgsAndEnv } from './options/conceal-secrets.ts';
import { describeOptions } from './options/describe-options.ts';
import { readEarlierNetwork } from './options/earlier-network.ts';
import { readLocalFile } from './options/read-local-file.ts';
import {
  type LoadedConfig,
  parseStartupAction,
  type RouterConfig,
  type StartupAction,
} from './options/router-config.ts';
import { choosePeerName } from './peers/choose-peer-name.ts';
import { ensureNetworkPassword } from './peers/ensure-network-password.ts';
import { readSystemIds } from './peers/system-ids.ts';
import { ConfigReloader } from './process/config-reloader.ts';
import { createLogger } from './process/create-logger.ts';
import { describeStartFailure } from './process/describe-start-failure.ts';
import { ErrorRecovery } from './process/error-recovery.ts';
import { ExitReasonRecorder } from './process/exit-reason-recorder.ts';
import { applyMemorySettings, releaseStartupMemory } from './process/memory-settings.ts';
import { handleSignals } from './process/signals.ts';
import { isStandardErrorStalled, writeToStandardError } from './process/standard-error.ts';
import { raiseControlThreadPriority } from './process/thread-priority.ts';
import type { Router } from './router.ts';
import { checkStateFiles } from './state/check-state-files.ts';
import { createInstallationFeature, isRunByService } from './upgrade/installation-feature.ts';
import { SuccessorProcess } from './upgrade/successor-process.ts';

/** The exit code that is used when a new router process has taken over from this one. */
const HANDED_OVER_EXIT_CODE = 4;
/**
 * The shutdown timeout. The process exits after this time even if the shutdown has not finished.
 */
const STOP_TIMEOUT_MS = 10_000;

const version = readPackageVersion(import.meta.url);
const originalArgsAndEnv = concealSecrets('weaver');
/** Environment variables that were read from the Kubernetes cluster. They contain secrets. */
let clusterVariables: UnredactedArgsAndEnv['env'] = {};
const readConfig = (): StartupAction =>
  parseConfig({ ...originalArgsAndEnv, env: { ...originalArgsAndEnv.env, ...clusterVariables } });
const parseConfig = (given: UnredactedArgsAndEnv): StartupAction =>
  parseStartupAction({
    ...given,
    readFile: readLocalFile,
    readEarlierNetwork,
    readKnownPasswords,
    hostName: hostname(),
    version,
  });

/**
 * Parses the configuration again, this time including environment variables that were obtained from
 * the Kubernetes cluster.
 * @throws {WeaveError} With code `config-invalid` if the resulting configuration is invalid.
 */
function readWith(variables: typeof clusterVariables): LoadedConfig {
  clusterVariables = variables;
  const request = readConfig();
  if (request.kind === 'run') return request.loaded;
  throw new WeaveError('config-invalid', request.kind === 'exit' ? request.stderr.trim() : '');
}

const createLog = ({ logLevel, logFormat }: RouterConfig): Logger =>
  createLogger(
    { level: logLevel, format: logFormat },
    { clock: systemClock, write: writeToStandardError, isStalled: isStandardErrorStalled },
  );

/** The process in which a router runs: its log, its signals and the ways in which it exits. */
class Daemon {
  readonly #first: LoadedConfig;
  /** The logger for the current settings, which a reload replaces. */
  #logTarget: Logger;
  readonly #log = createForwardingLogger((level, text, fields) =>
    this.#logTarget[level](text, fields),
  );
  readonly #exitReason: ExitReasonRecorder;
  readonly #successor: SuccessorProcess;
  readonly #scope: Scope;
  /** The Kubernetes integration, or null if this host is not known to be a cluster node. */
  #node: KubernetesNode | null = null;
  #router: Router | null = null;
  /** Null until the first router is ready. Before that, an uncaught error ends the process. */
  #recovery: ErrorRecovery | null = null;
  #isHandingOver = false;

  /** @param first The configuration without the settings that come from a Kubernetes cluster. */
  constructor(first: LoadedConfig) {
    this.#first = first;
    if (first.config.kubernetes) setPodState('running');
    this.#logTarget = createLog(first.config);
    this.#exitReason = new ExitReasonRecorder(first.config.dbPrefix);
    this.#scope = new Scope(this.#log);
    this.#successor = new SuccessorProcess({
      programPath: process.argv[1] ?? '',
      originalArgsAndEnv,
      runningVersion: version,
      log: this.#log,
      readInstalledVersion: () => readPackageVersion(import.meta.url),
    });
  }

  /** Starts the router, and then reloads it after each SIGHUP. It never returns. */
  async run(): Promise<void> {
    const log = this.#log;
    const logFile = LogFile.ofThisProcess();
    process.on('SIGHUP', () => logFile.reopen(log));
    // Reloads that are requested during startup wait until the router is ready.
    const hangUps = on(process, 'SIGHUP');
    log.info('starting', { version });
    // Check the host before writing any files, so that a failed start leaves nothing behind.
    const unmet = findUnmetRouterRequirement();
    if (unmet !== null) {
      log.error('failed to start the router', { code: 'requirement-unmet', error: unmet });
      process.exit(1);
    }
    applyMemorySettings();
    raiseControlThreadPriority(log);
    handleSignals(
      log,
      () => this.#shutDown(null),
      (fault) => (this.#recovery ? this.#recovery.handleError(fault) : this.#shutDown(fault)),
      async () => await this.#node?.waitForReplacement(),
    );
    const { router, reloader } = await this.#startRouter().catch((error) =>
      this.#failToStart(error),
    );
    releaseStartupMemory();
    for await (const _ of hangUps) {
      if (this.#isHandingOver) this.#successor.requestReload();
      else if (!this.#successor.startIfUpgraded()) void reloader.reload(router);
    }
  }

  async #startRouter(): Promise<{ router: Router; reloader: ConfigReloader }> {
    const log = this.#log;
    const successor = this.#successor;
    const { config } = this.#first;
    const health = new HealthTracker({ clock: systemClock, log });
    const env = { clock: systemClock, random: systemRandom, log, health };
    const processEnv = originalArgsAndEnv.env;
    checkStateFiles(config.dbPrefix, log);
    health.watch(this.#exitReason.watchLastCrash(systemClock));
    this.#exitReason.recordStarting();
    const { loadBootRules } = await import('../host/index.ts');
    await loadBootRules(config, log);
    const kubernetes = await prepareKubernetes(config, {
      env,
      processEnv,
      readConfig: (variables) => readWith(variables).config,
      readStoredRange: async () =>
        (await import('./state/legacy/import-database.ts')).readStoredRange(config, env),
    });
    this.#node = kubernetes;
    const read = kubernetes === null ? this.#first : readWith(kubernetes.environmentVariables);
    const loaded = ensureNetworkPassword(read, systemRandom);
    // Log the options only now, because a Kubernetes cluster supplies some, such as the pod range.
    log.info('configuration loaded', { options: loaded.optionsForLog });
    for (const warning of loaded.warnings) log.warn(warning);

    const reloader = new ConfigReloader(loaded, {
      readConfig,
      log,
      health,
      startSuccessor: () => successor.start(),
      applyLogOptions: (changed) => {
        this.#logTarget = createLog(changed);
      },
    });
    const installation = createInstallationFeature(loaded, {
      runningVersion: version,
      successor,
      readConfig,
      readSavedConfig: () => parseConfig({ argv: [], env: {} }),
    });
    // Import the router lazily, so that --help and --check-config stay fast.
    const { Router } = await import('./router.ts');
    const { watchForMissingPassword } = await import('./peers/unencrypted-warning.ts');
    health.watch(watchForMissingPassword(loaded, readConfig));
    const router = new Router(loaded, {
      env,
      version,
      processEnv,
      kubernetes,
      features: kubernetes === null ? [installation] : [],
      describeOptions: () => ({
        options: describeOptions(reloader.options),
        hasSuccessor: successor.pid !== null,
      }),
    });
    this.#router = router;
    this.#scope.add('router', () => router.stop());
    router.on('exit', (fault) => {
      if (fault === null) log.info('stopping the router as requested through the control API');
      else
        log.error('stopping the router because an essential component has failed', {
          code: 'part-lost',
          error: fault,
        });
      this.#shutDown(fault);
    });
    router.on('handOver', () => this.#handOver(router).catch((error) => this.#failToStart(error)));
    await router.start();
    const giveUp = (fault: string): void => {
      // A restart that a shutdown has interrupted is not a failure.
      if (this.#scope.isStopping) return;
      log.error('stopping the router, because it could not be restarted', { error: fault });
      this.#shutDown(fault);
    };
    this.#recovery = new ErrorRecovery({ ...env, router, giveUp });
    log.info('ready');
    this.#exitReason.recordRunning();
    return { router, reloader };
  }

  /** Exits in favour of a new router process, or starts the router again if that process dies. */
  async #handOver(router: Router): Promise<void> {
    if (this.#isHandingOver) return;
    this.#isHandingOver = true;
    const log = this.#log;
    log.info('stopping the router so that a new router process can take over');
    this.#node?.handOver();
    // If a router outside the service takes over, systemd must not restart the service, which
    // would take the host back with its own settings.
    const isLeavingService = this.#successor.pid === null && isRunByService();
    // Clear the exit reason now, because the file belongs to the successor from here on.
    this.#exitReason.recordExit(null);
    const exit = (): void => {
      // Report the new PID as late as possible. systemd cannot see the successor exit while it is
      // a child of this process, and would not restart the service.
      const pid = this.#successor.handleTakeOver();
      if (pid !== null) router.notifyReplacedBy(pid);
      process.exit(isLeavingService ? 0 : HANDED_OVER_EXIT_CODE);
    };
    const timeout = setTimeout(exit, STOP_TIMEOUT_MS);
    const hasSuccessorDied = await router.handOver();
    // In Kubernetes, the restarted container takes the node back.
    if (!hasSuccessorDied || this.#node !== null) return exit();
    clearTimeout(timeout);
    log.error('the new router process died during the take-over; restarting the current router');
    await router.resume();
    this.#isHandingOver = false;
    log.info('ready');
    this.#exitReason.recordRunning();
  }

  /** Stops the router and exits. `fault` is null if the user has requested the stop. */
  #shutDown(fault: string | null): void {
    if (fault !== null) {
      this.#exitReason.handleCrash();
      this.#router?.handleCrash();
    }
    setTimeout(() => this.#exit(fault), STOP_TIMEOUT_MS).unref();
    void this.#scope.stop().then(() => this.#exit(fault));
  }

  async #failToStart(error: unknown): Promise<never> {
    // A start that a shutdown has interrupted is not a failure. That shutdown exits first.
    if (this.#scope.isStopping) await this.#scope.stop();
    const text = describeStartFailure(error, this.#first.config);
    this.#log.error('failed to start the router', { code: errorCode(error), error: text });
    this.#exit(text);
  }

  #exit(fault: string | null): never {
    this.#exitReason.recordExit(fault);
    process.exit(fault === null ? 0 : 1);
  }
}

/** Reads `state.json`. Nothing is modified. */
async function peekState({ config }: LoadedConfig) {
  const health = new HealthTracker({ clock: systemClock, log: silentLogger });
  const { StateStore } = await import('./state/state-store.ts');
  return new StateStore(config, { log: silentLogger, health }).readFromDisk();
}

/** Returns the peer name that a router would use with this configuration. Nothing is modified. */
async function findPeerName(loaded: LoadedConfig): Promise<PeerName> {
  const { config } = loaded;
  const { dbPrefix } = config;
  const { peerName } = await peekState(loaded);
  const { name } = choosePeerName(
    {
      configuredName: config.name,
      bridgeMac: bridgeMac(config.bridge),
      storedName: readPendingJoin(dbPrefix)?.name ?? peerName,
      systemIds: readSystemIds(config.hostRoot),
    },
    systemRandom,
  );
  return name;
}

/** Describes the router that this configuration would start. Nothing is modified. */
async function describeRequest(loaded: LoadedConfig, plan: LaunchPlan): Promise<RequestedSettings> {
  const { config, password, passwordFile, givenOptions } = loaded;
  const { dbPrefix, nickname, peers } = config;
  const name = await findPeerName(loaded);
  const { MembershipStore } = await import('../features/membership/index.ts');
  const base = { clock: systemClock, random: systemRandom, log: silentLogger };
  const health = new HealthTracker(base);
  const env = { ...base, health, scheduler: new Scheduler(health) };
  const store = new MembershipStore({ dbPrefix, password, passwordFile }, env);
  const members = store.peekMembers(name);
  const { neighbours } = await peekState(loaded);
  const others = (members?.list() ?? [])
    .filter(({ publicKey }) => !members || !equalBytes(publicKey, members.hostKey.publicKey))
    .map(
      (member): OtherMember => ({
        role: member.isAdmin ? 'admin' : 'worker',
        hasLeft: neighbours.some((it) => it.hasLeft && it.name === formatPeerName(member.name)),
      }),
    );
  return {
    ...plan,
    ...store.describe(members),
    isOnlyAdmin: isOnlyAdmin(members?.isAdmin ? 'admin' : 'worker', others),
    options: describeOptions(loaded.options),
    givenOptions,
    peers,
    name: formatPeerName(name),
    isNameConfigured: config.name !== null,
    hasRunBefore: loaded.earlierNetwork !== 'none',
    nickname,
    dbPrefix,
  };
}

function bridgeMac(bridge: string): string | null {
  const reading = readLocalFile(`/sys/class/net/${bridge}/address`);
  return reading.ok ? reading.text.trim() : null;
}

async function main(): Promise<void> {
  // A core dump would contain the password and the keys.
  disableCoreDumps();
  const request = readConfig();
  switch (request.kind) {
    case 'exit':
      process.stdout.write(request.stdout);
      writeToStandardError(request.stderr, request.code === 0 ? 'info' : 'error');
      process.exitCode = request.code;
      // Save the configuration error on disk, so that `weave doctor` can explain why the router is
      // not running. `--check-config` is only a dry run, so its errors are not saved.
      if (request.code !== 0 && !originalArgsAndEnv.argv.includes('--check-config')) {
        new ExitReasonRecorder(DEFAULT_DB_PREFIX).recordExit(request.stderr.trim());
      }
      return;
    case 'print-peer-name':
      process.stdout.write(`${formatPeerName(await findPeerName(request.loaded))}\n`);
      return;
    case 'print-identity':
      process.stdout.write(
        `${JSON.stringify(await describeRequest(request.loaded, request.plan))}\n`,
      );
      return;
    case 'run':
      process.umask(0o077);
      return new Daemon(request.loaded).run();
  }
}

void main();
