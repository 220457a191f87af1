/** Decides whether the running router is the installed one, and whether it will start at boot. */

import { DEFAULT_CONFIG_PATH } from '../../lib/api/host-resource-names.ts';
import type { ServiceUnit } from '../../lib/api/io/service-unit.ts';
import type { InstallationReport } from '../../lib/api/status-report.ts';
import { fixByCommand, fixByRunning, type Problem } from '../../lib/core/problem.ts';
import { CONFIG_INVALID } from '../../lib/core/problems.ts';
import { sh } from '../../lib/core/shell.ts';
import { NOT_AT_BOOT, OUTSIDE_SERVICE, UPGRADE_FAILED, VERSION_DIFFERS } from '../problems.ts';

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
  /** Whether a service with `weave` in its name, such as the user's own, started this process. */
  readonly hasUnit: boolean;
  /** Whether this program was installed by a package or by `npm start`. */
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
  const report = { isReplacing, isAdoptable: false };
  if (unit === null || ['foreign', 'missing'].includes(unit.state) || (isPackaged && !isService))
    return { report, problems: [...findVersionProblem(facts), ...findMissingStart(facts)] };
  const { errors, hasUnsavedSettings } = checkSettings();
  let preparation = errors === null ? null : `correct ${DEFAULT_CONFIG_PATH}`;
  if (hasUnsavedSettings) preparation ??= `add the router's options to ${DEFAULT_CONFIG_PATH}`;
  return {
    report: { ...report, isAdoptable: !isService && !hasUnsavedSettings },
    problems: [
      ...(isService ? findVersionProblem(facts) : []),
      ...findUnitProblem(unit, isService, preparation),
      ...(errors === null
        ? []
        : [
            CONFIG_INVALID.create(
              'configuration',
              `the next start of the router will fail: ${errors}`,
            ),
          ]),
    ],
  };
}

/** Checks the start at boot of a router that `weave.service` is not meant to replace. */
function findMissingStart({ unit, hasUnit }: InstallationFacts): Problem[] {
  // Weave Net 2's unit, or the user's own, may start the router at boot.
  if (unit === null || hasUnit || unit.state === 'foreign' || unit.state === 'enabled') return [];
  const text = `the router will not start at boot, because weave.service is ${unit.state}`;
  const advice =
    unit.state === 'missing'
      ? "run 'npm start' in the clone, or install the package"
      : `save the router's options in ${DEFAULT_CONFIG_PATH}, and enable weave.service`;
  return [NOT_AT_BOOT.create('installation', text, advice)];
}

function findVersionProblem(facts: InstallationFacts): Problem[] {
  const { runningVersion, installedVersion, isReplacing, isService, checkSettings } = facts;
  if (isReplacing || installedVersion === null || installedVersion === runningVersion) return [];
  const text = `version ${installedVersion} is installed, but version ${runningVersion} is running`;
  if (!isService) {
    const fix = checkSettings().hasUnsavedSettings
      ? undefined
      : fixByRunning('weave launch --take-over');
    return [VERSION_DIFFERS.create('installation', text, fix)];
  }
  // The package reloads the service, so the installed version has probably failed to start, and
  // would fail at boot too.
  const command = 'systemctl reload weave';
  const advice = `run '${command}'; if this fault remains, ${UPGRADE_FAILED.advice}`;
  return [UPGRADE_FAILED.create('installation', text, fixByCommand(command, advice))];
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
    const command = sh`mv ${path} ${path}.old && systemctl daemon-reload && systemctl reenable weave && systemctl restart weave`;
    return [NOT_AT_BOOT.create('installation', text, fixBy(command))];
  }
  const unmask = state === 'masked' ? 'systemctl unmask weave && ' : '';
  if (isService) {
    if (state === 'enabled') return [];
    const text = `the router will not start at boot, because weave.service is ${state}`;
    const fix = fixBy(`${unmask}systemctl enable weave`);
    return [NOT_AT_BOOT.create('installation', text, fix)];
  }
  const outside = 'the router was started outside weave.service, so it is not the installed one';
  const text = state === 'enabled' ? outside : `${outside}, and it will not start at boot`;
  const fix = fixBy(`${unmask}systemctl enable --now weave`);
  return [OUTSIDE_SERVICE.create('installation', text, fix)];
}
