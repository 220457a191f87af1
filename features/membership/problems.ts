/** The kinds of problems with the network's members and its password. */
import { orDeletePod } from '../../lib/core/pod-advice.ts';
import { defineFault, defineWarning } from '../../lib/core/problem.ts';

export const HOST_ISOLATED = defineFault('host-isolated', {
  meaning: "This host's own link is down, or it has lost all other hosts.",
  advice: "check the link with 'ip -br link'",
});

export const FLEET_ABSENT = defineWarning('fleet-absent', {
  meaning:
    'This admin has lost all [ephemeral hosts](../hosts.md#add-hosts-that-come-and-go) without notice.',
  advice:
    'check the connection to those hosts; they expire after their timeout, and rejoin if they are still running when it is restored',
});

export const REMOVAL_INCOMPLETE = defineWarning('removal-incomplete', {
  meaning: 'A host that was removed may still be able to connect.',
  advice: "run 'weave password rotate' on an admin",
});

export const PASSWORD_FORKED = defineWarning('password-forked', {
  meaning: 'Two passwords are in use, for example because two admins changed it at the same time.',
  advice: "if you trust the other side, merge the two with 'weave join-token --admin'",
  adviceOnNode: orDeletePod,
});

export const PASSWORD_OUTDATED = defineWarning('password-outdated', {
  meaning:
    "The password in this host's configuration is outdated and is ignored, or is missing although no `--password=` asks for an unencrypted network.",
  advice: 'remove an outdated password from the configuration',
});

export const CERTIFICATE_UNSUPPORTED = defineWarning('certificate-unsupported', {
  meaning:
    'A host is refused because this version cannot enforce a restriction in its certificate.',
  advice: 'upgrade Weave Net on this host',
});

export const MANY_MEMBERS = defineWarning('many-members', {
  meaning: 'The network is approaching its limit of members.',
  advice:
    "on an admin, remove workers that no longer exist with 'weave remove --keep-token HOST...'",
});
