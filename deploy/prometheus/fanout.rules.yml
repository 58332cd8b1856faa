# Alerts over the metrics of docs/reference/metrics.md. Each one says what to do. There is none for what recovers by itself soon.
# Copy the file as it is and name it under rule_files. The scrape job is called fanout here.
groups:
- name: fanout
  rules:
  - alert: FanoutAgentDown
    expr: up{job="fanout"} == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The agent at {{ $labels.instance }} does not answer.
      description: Start fanoutd there. Until then its registry receives nothing new, and pushes to it are not published. It catches up by itself.
      runbook: docs/fix/alerts.md#fanoutagentdown
  - alert: FanoutNoRoot
    expr: fanout_raft_has_root == 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: The group of {{ $labels.instance }} has no root.
      description: No majority of its members is up, so nothing is published at headquarters, and a group below receives nothing new. Start the members that are down.
      runbook: docs/fix/alerts.md#fanoutnoroot
  - alert: FanoutGroupNotAttached
    # Headquarters has no parent. Only its agents have fanout_conflicts.
    expr: (fanout_tree_root == 1 and on (instance) fanout_tree_attached == 0) unless on (instance) fanout_conflicts
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The group whose root is {{ $labels.instance }} reaches no parent.
      description: It keeps what it has and receives nothing new. Fix the network to the group above; fanoutctl doctor in the group tests each address.
      runbook: docs/fix/alerts.md#fanoutgroupnotattached
  - alert: FanoutSiteUnreachable
    expr: max by (group, site) (fanout_site_state{state="unreachable"}) == 1 unless on (group) fanout_group_may_be_offline
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Site {{ $labels.site }} of {{ $labels.group }} is unreachable.
      description: Check its machine, its agent and the network. It catches up by itself.
      runbook: docs/fix/alerts.md#fanoutsiteunreachable
  - alert: FanoutSiteBehind
    expr: max by (group, site) (fanout_site_lag_seconds) > 1800 unless on (group) fanout_group_may_be_offline
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Site {{ $labels.site }} of {{ $labels.group }} has been behind for {{ $value | humanizeDuration }}.
      description: fanoutctl describe {{ $labels.site }} lists what is missing, and fanoutctl why REF {{ $labels.site }} the reason. A slow link with much to transfer is no fault.
      runbook: docs/fix/alerts.md#fanoutsitebehind
  - alert: FanoutSiteDegraded
    expr: max by (group, site, state) (fanout_site_state{state=~"degraded|conflict"}) == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Site {{ $labels.site }} of {{ $labels.group }} is {{ $labels.state }}.
      description: fanoutctl tree {{ $labels.group }} shows the reason and what to do.
      runbook: docs/fix/alerts.md#fanoutsitedegraded
  - alert: FanoutProblem
    expr: max by (cause, group, site) (fanout_problems{severity=~"error|warning"}) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ or $labels.site $labels.group }} has the problem {{ $labels.cause }}."
      description: fanoutctl status {{ $labels.group }} shows the reason, the affected groups and what to do. See docs/reference/causes.md#{{ $labels.cause }}
      runbook: docs/fix/alerts.md#fanoutproblem
  - alert: FanoutDeliveriesFail
    expr: max by (instance) (fanout_pending_refs{state="failed"}) > 0
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} refs can't be delivered to the registry of {{ $labels.instance }}."
      description: They have failed for half an hour and are retried. fanoutctl why REF SITE shows the reason, such as a quota, a missing right or an immutable tag, and what to do.
      runbook: docs/fix/alerts.md#fanoutdeliveriesfail
  - alert: FanoutPushNotPublished
    expr: sum by (instance) (fanout_unpublished_pushes{cause!="pull-rule"}) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} pushes at {{ $labels.instance }} can't be published."
      description: No other site gets them. fanoutctl tree lists them, and fanoutctl where REF shows the reason and what to do.
      runbook: docs/fix/alerts.md#fanoutpushnotpublished
  - alert: FanoutRegistryDown
    expr: fanout_registry_up == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The registry of {{ $labels.instance }} does not work.
      description: Other sites are not affected, and it catches up by itself. /readyz?verbose at the agent has the registry's error.
      runbook: docs/fix/alerts.md#fanoutregistrydown
  - alert: FanoutCertificateExpires
    # Short-lived certificates, such as SPIRE's, are renewed late: less than a quarter of their lifetime must be left, too.
    expr: fanout_certificate_expiry_timestamp_seconds{certificate!="authority"} - time() < 14 * 86400 unless fanout_certificate_expiry_timestamp_seconds{certificate!="authority"} - time() >= fanout_certificate_lifetime_seconds / 4
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
      description: Replace its files; the agent reads them again by itself. fanoutctl ca issue makes a new certificate if you use fanout's own authority.
      runbook: docs/fix/alerts.md#fanoutcertificateexpires
  - alert: FanoutCertificateEnds
    expr: fanout_certificate_expiry_timestamp_seconds{certificate!="authority"} - time() < 86400 unless fanout_certificate_expiry_timestamp_seconds{certificate!="authority"} - time() >= fanout_certificate_lifetime_seconds / 10
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }} (below 0: has expired)."
      description: Then no other agent talks to this one. Replace its files; the agent reads them again by itself. Its registry keeps serving.
      runbook: docs/fix/alerts.md#fanoutcertificateends
  - alert: FanoutAuthorityExpires
    expr: fanout_certificate_expiry_timestamp_seconds{certificate="authority"} - time() < 60 * 86400 unless fanout_certificate_expiry_timestamp_seconds{certificate="authority"} - time() >= fanout_certificate_lifetime_seconds / 4
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: The authority that {{ $labels.instance }} trusts expires in {{ $value | humanizeDuration }}.
      description: All its certificates expire with it. Add the next authority to the ca files of all agents first, then issue certificates from it, then remove the old one.
      runbook: docs/fix/alerts.md#fanoutauthorityexpires
  - alert: FanoutDiskAlmostFull
    # Images may fill a disk up to its reserve of 1 GiB. Like fanoutctl status, this warns when half of that is gone.
    # A small disk reserves a tenth of its size, but always needs 256 MiB.
    expr: fanout_disk_free_bytes < 512 * 1024 * 1024 unless fanout_disk_free_bytes >= clamp_min(fanout_disk_size_bytes / 20, 256 * 1024 * 1024)
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The {{ $labels.disk }} disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left.
      description: Free space. When the disk is full, the site receives nothing new.
      runbook: docs/fix/alerts.md#fanoutdiskalmostfull
  - alert: FanoutConflicts
    expr: max(fanout_conflicts) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} pushes at headquarters lost against another push to their tag."
      description: All sites show the winner. Choose one with fanoutctl conflicts and fanoutctl conflicts settle.
      runbook: docs/fix/alerts.md#fanoutconflicts
  - alert: FanoutDeletionsHeld
    expr: max(fanout_deletions_held) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} tags vanished from a registry of headquarters. Their deletion waits for approval."
      description: Delete them everywhere with fanoutctl deletions allow, or put them back with fanoutctl deletions restore.
      runbook: docs/fix/alerts.md#fanoutdeletionsheld
  - alert: FanoutDrift
    expr: max by (instance) (fanout_pending_refs{state="drifted"}) > 0
    for: 1h
    labels: {severity: info}
    annotations:
      summary: "{{ $value }} tags at {{ $labels.instance }} were changed there."
      description: The group reports this and does not repair it. fanoutctl verify SITE lists them. To restore them, set drift to repair in the group's settings.
      runbook: docs/fix/alerts.md#fanoutdrift
  - alert: FanoutContentDamaged
    expr: increase(fanout_scrub_damaged_total[1h]) > 0
    labels: {severity: warning}
    annotations:
      summary: The registry of {{ $labels.instance }} lost or damaged content.
      description: It is fetched again by itself. Check the registry's disk and its garbage collection.
      runbook: docs/fix/alerts.md#fanoutcontentdamaged
  - alert: FanoutRolloutWaits
    expr: max by (phase) (fanout_rollouts{phase=~"paused|awaiting-approval"}) > 0
    for: 1h
    labels: {severity: info}
    annotations:
      summary: "{{ $value }} rollouts are {{ $labels.phase }}."
      description: fanoutctl rollout list names them. Continue with fanoutctl rollout resume or approve.
      runbook: docs/fix/alerts.md#fanoutrolloutwaits
  - alert: FanoutRolloutFailed
    # The maximum over agents, since each root of headquarters reports the same rollouts. The second line is for agents that
    # lack the timestamp. It misses a failure if an old rollout is archived in the same hour.
    expr: >-
      time() - max by (phase) (max_over_time(fanout_rollout_last_end_timestamp_seconds{phase=~"failed|rolled-back"}[1h])) < 3600
      or max by (phase) (fanout_rollouts{phase=~"failed|rolled-back"}) - max by (phase) (fanout_rollouts{phase=~"failed|rolled-back"} offset 1h) > 0
    labels: {severity: warning}
    annotations:
      summary: "A rollout ended as {{ $labels.phase }} in the last hour."
      description: fanoutctl rollout list names it, and rollout show has the groups that failed, with the reason.
      runbook: docs/fix/alerts.md#fanoutrolloutfailed
  - alert: FanoutRolloutStalls
    expr: max by (phase) (fanout_rollouts{phase=~"staging|running|rolling-back"}) > 0
    for: 24h
    labels: {severity: info}
    annotations:
      summary: "{{ $value }} rollouts have been {{ $labels.phase }} for a day."
      description: fanoutctl rollout list names them, and rollout show the groups that they wait for. A deadline in the plan ends such a wait.
      runbook: docs/fix/alerts.md#fanoutrolloutstalls
  - alert: FanoutReattaches
    expr: increase(fanout_tree_attachments_total[1h]) > 6
    for: 15m
    labels: {severity: info}
    annotations:
      summary: The group whose root is {{ $labels.instance }} keeps losing its parent.
      description: Transfers resume where they stopped. Check the link, and whether a firewall ends long connections.
      runbook: docs/fix/alerts.md#fanoutreattaches
  - alert: FanoutNotificationsDropped
    expr: increase(fanout_notifications_total{outcome="dropped"}[1h]) > 0
    labels: {severity: info}
    annotations:
      summary: Notifications were dropped, because their receiver did not take them.
      description: Check notify in the configuration of {{ $labels.instance }}, and its log. fanoutctl rollout show has the steps that were not sent.
      runbook: docs/fix/alerts.md#fanoutnotificationsdropped
  - alert: FanoutWebhooksRefused
    expr: sum by (instance) (increase(fanout_webhooks_refused_total[30m])) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The agent {{ $labels.instance }} rejects the notifications of its registry.
      description: Pushes are found only by the sweep, minutes later. fanoutctl doctor says what to correct.
      runbook: docs/fix/alerts.md#fanoutwebhooksrefused
  - alert: FanoutCollectionFails
    expr: increase(fanout_registry_collection_failures_total[3d]) > 1
    labels: {severity: warning}
    annotations:
      summary: The embedded registry of {{ $labels.instance }} can't collect its garbage.
      description: It keeps serving, but its disk fills up. The agent's log names what can't be read or removed.
      runbook: docs/fix/alerts.md#fanoutcollectionfails
  - alert: FanoutStateDiffers
    expr: max by (instance) (fanout_tree_state_differs) == 1
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: The group of {{ $labels.instance }} has members with different catalogs.
      description: No majority decides which is right, so all continue. fanoutctl doctor names them and says what to do.
      runbook: docs/fix/alerts.md#fanoutstatediffers
  - alert: FanoutVersionsDiffer
    # Leaders report the sites that Prometheus can't reach. The range keeps a change of leader from restarting the week.
    expr: count(count by (version) (fanout_build_info or last_over_time(fanout_site_build_info[15m]))) > 1
    for: 7d
    labels: {severity: info}
    annotations:
      summary: "{{ $value }} versions of fanoutd have been running for a week."
      description: They work together, but new features may be missing. fanoutctl tree --wide shows the version of each site; finish the upgrade.
      runbook: docs/fix/alerts.md#fanoutversionsdiffer
