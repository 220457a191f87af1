/** The shell command that backs up an admin. Source: docs/recovery.md. */

export const BACKUP_COMMAND =
  "(umask 077; tar -czf /root/weave.tar.gz --exclude='*join-tokens.json' -C / etc/weave var/lib/weave)";
