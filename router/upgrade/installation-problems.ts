/** Decides whether the running router is the installed one, and whether it will start at boot. */
import { DEFAULT_CONFIG_PATH } from '../../lib/api/default-addresses-and-paths.js';
import type { ServiceUnit } from '../../lib/api/io/service-unit.js';
import type { InstallationReport } from '../../lib/api/status-report.js';
import {
  createFault,
  createWarning,
  fixByCommand,
  fixByRunning,
  type Problem,
} from '../../lib/core/problem.js';

export interface InstallationFacts {
  readonly runningVersion: string;
  /** The version that is now at this program's path, or null if it cannot be read. */
  readonly installedVersion: string | null;
  /** Whether this process has started a successor that has not yet taken over or failed. */
  readonly isReplacing: boolean;
  /** The state of `weave.service`, or null if systemd does not manage this host's router. */
  readonly unit: ServiceUnit | null;
  /** Whether `weave.service` started this process. */
  readonly isService: boolean;
  /** Whether this program belongs to the .deb or .rpm package. */
  readonly isPackaged: boolean;
  /** Checks the configuration with which the service would start. */
  readonly checkSettings: () => SettingsCheck;
}

export interface SettingsCheck {
  /** Why the configuration is invalid, or null if it is valid. */
  readonly errors: string | null;
  /** Whether this process was given settings that the configuration file lacks. */
  readonly hasUnsavedSettings: boolean;
}

export function assessInstallation(facts: InstallationFacts): {
  readonly report: InstallationReport;
  readonly problems: readonly Problem[];
} {
  const { isReplacing, unit, isService, isPackaged, checkSettings } = facts;
  // Weave Net 2's unit, or whatever else runs the packaged program, may start the router at boot.
  const state =
    unit === null || unit.state === 'foreign' || (isPackaged && !isService) ? null : unit.state;
  const report = { IsReplacing: isReplacing, Service: state, IsAdoptable: false };
  if (unit === null || state === null || state === 'missing')
    return { report, problems: findVersionProblem(facts) };
  const { errors, hasUnsavedSettings } = checkSettings();
  let preparation = errors === null ? null : `correct ${DEFAULT_CONFIG_PATH}`;
  if (hasUnsavedSettings) preparation ??= `add the router's options to ${DEFAULT_CONFIG_PATH}`;
  return {
    report: { ...report, IsAdoptable: !isService && !hasUnsavedSettings },
    problems: [
      ...(isService ? findVersionProblem(facts) : []),
      ...findUnitProblem(unit, isService, preparation),
      ...(errors === null ? [] : [explainInvalidSettings(errors)]),
    ],
  };
}

function findVersionProblem(facts: InstallationFacts): Problem[] {
  const { runningVersion, installedVersion, isReplacing, isService, checkSettings } = facts;
  if (isReplacing || installedVersion === null || installedVersion === runningVersion) return [];
  const text = `version ${installedVersion} is installed, but version ${runningVersion} is running`;
  if (!isService) {
    const fix = checkSettings().hasUnsavedSettings
      ? 'restart the router'
      : fixByRunning('weave launch --take-over');
    return [createWarning('version-differs', 'installation', text, fix)];
  }
  // The package reloads the service, so the installed version has probably failed to start, and
  // would fail at boot too.
  const command = 'systemctl reload weave';
  const advice = `run '${command}'; if this fault remains, see 'journalctl -t weave -p err', or reinstall the running version`;
  return [createFault('version-differs', 'installation', text, fixByCommand(command, advice))];
}

/** @param preparation What the user must do before the service can replace this router. */
function findUnitProblem(
  { state, path, overridesPackage }: ServiceUnit,
  isService: boolean,
  preparation: string | null,
): Problem[] {
  const fixBy = (command: string) =>
    preparation === null ? fixByRunning(command) : `${preparation}, then run '${command}'`;
  if (overridesPackage) {
    const text = `${path} starts another copy of Weave Net instead of the installed package`;
    const command = `rm ${path} && systemctl daemon-reload && systemctl reenable weave && systemctl restart weave`;
    return [createWarning('package-overridden', 'installation', text, fixBy(command))];
  }
  const unmask = state === 'masked' ? 'systemctl unmask weave && ' : '';
  if (isService) {
    if (state === 'enabled') return [];
    const text = `the router will not start at boot, because weave.service is ${state}`;
    const fix = fixBy(`${unmask}systemctl enable weave`);
    return [createWarning('not-at-boot', 'installation', text, fix)];
  }
  const outside = 'the router was started outside weave.service, so it is not the installed one';
  const text = state === 'enabled' ? outside : `${outside}, and it will not start at boot`;
  const fix = fixBy(`${unmask}systemctl enable --now weave`);
  return [createWarning('outside-service', 'installation', text, fix)];
}

/** `weave doctor` finds the same problem with the installed program, and shows only its own. */
const explainInvalidSettings = (errors: string): Problem =>
  createWarning(
    'config-invalid',
    'configuration',
    `the next start of the router will fail: ${errors}`,
    `correct ${DEFAULT_CONFIG_PATH}, and test it with 'weaver --check-config'`,
  );
