//! Runs commands that change the cluster: plans, asks the user, and executes under a lock.

use std::collections::BTreeSet;
use std::time::Duration;

use deploy::execute::under_lock;
use deploy::facts::{AllFacts, survey};
use deploy::fleet::Fleet;
use deploy::lock::{self, Holder};
use deploy::plan::{self, Plan, Risk};
use deploy::progress::Progress;
use deploy::run::Run;
use hosts::Inventory;
use serde_json::{Value, json};

use crate::common::{self, Context, merge};
use crate::error::{self, Error, Kind, Result};
use crate::passes::{self, UpOptions};
use crate::ui::{Style, Ui};

const RETRY_LOCK_AFTER: Duration = Duration::from_secs(2);

/// The option `--lock-wait`, for commands that can wait for the operator lock.
#[derive(Debug, clap::Args)]
pub struct LockWait {
    /// Maximum time to wait if another operator holds the lock, such as `5m` [default: do not
    /// wait]. The command makes its plan after the wait.
    #[arg(long, value_name = "TIME", value_parser = crate::cli::duration)]
    lock_wait: Option<Duration>,
}

impl LockWait {
    fn may_wait(&self, context: &Context) -> bool {
        self.lock_wait.is_some_and(|limit| context.began.elapsed() < limit)
            && !context.interrupt.is_requested()
    }

    /// Waits while another command holds the operator lock, at most for the time of `--lock-wait`.
    /// Returns true if it had to wait.
    async fn until_free(&self, context: &Context, fleet: &Fleet) -> bool {
        let mut has_waited = false;
        while self.may_wait(context)
            && let Some(Holder { who, what, .. }) = lock::live(fleet).await
        {
            if !std::mem::replace(&mut has_waited, true) {
                context.ui.say(format!("waiting for the operator lock: {who} runs {what:?}"));
            }
            tokio::time::sleep(RETRY_LOCK_AFTER).await;
        }
        has_waited
    }

    /// Runs `work` under the operator lock. Returns the id of the audit log entry, and the result
    /// of `work`.
    pub async fn hold<T>(
        &self,
        context: &Context,
        inventory: &Inventory,
        fleet: &Fleet,
        command: &str,
        progress: &Progress,
        work: impl AsyncFn(&Fleet) -> Result<T>,
    ) -> Result<(String, T)> {
        loop {
            self.until_free(context, fleet).await;
            lock::await_last_requests(fleet, progress).await;
            let outcome = under_lock(inventory, fleet, command, progress, &work).await;
            context.ui.finish_progress();
            match outcome {
                // Another command has taken the lock first. Wait for the lock again.
                Err(error) if error.kind == Kind::Lock && self.may_wait(context) => {}
                outcome => return outcome,
            }
        }
    }
}

/// Asks the user about the risks of a plan that `--allow` does not name. `--yes` is not sufficient.
pub fn confirm_risks(context: &Context, risks: &BTreeSet<Risk>) -> Result<()> {
    let open = || risks.iter().filter(|risk| !context.global.allow.contains(&risk.kind));
    let mut kinds = Vec::from_iter(open().map(|risk| risk.kind.to_string()));
    kinds.dedup();
    if kinds.is_empty() {
        return Ok(());
    }
    for remedy in BTreeSet::from_iter(open().map(|risk| &risk.remedy)) {
        context.ui.hint(remedy);
    }
    let effects = Vec::from_iter(open().map(|risk| risk.effect.as_str())).join(". It ");
    let question = format!("This plan {effects}. Do you want that?");
    context.ui.confirm_phrase(&question, "allow", &format!("--allow {}", kinds.join(",")))
}

/// Asks the user before nodes are restarted. With one or two voters, the cluster does not serve
/// requests during a restart, so scripts need `--yes`.
pub fn confirm_restarts(ui: &Ui, plan: &Plan) -> Result<()> {
    let ask = if plan.voters <= 2 { Ui::confirm } else { Ui::confirm_on_terminal };
    restart_question(plan).map_or(Ok(()), |question| ask(ui, &question))
}

/// Returns the question before the restarts of a plan, or `None` if it restarts no node.
pub fn restart_question(plan: &Plan) -> Option<String> {
    let verb = if plan.hosts.iter().any(|host| host.reboots()) { "Reboot" } else { "Restart" };
    let restarts = plan.hosts.iter().filter(|host| host.restarts() || host.reboots());
    let names: Vec<&str> = restarts.map(|host| host.name.as_str()).collect();
    Some(match names.as_slice() {
        [] => return None,
        _ if plan.voters <= 2 => {
            "The cluster does not serve requests while a node restarts. Continue?".to_owned()
        }
        [name] => format!("{verb} {name}?"),
        names => format!("{verb} {}, one after the other?", names.join(", ")),
    })
}

/// A command that changes the cluster. [`apply`] calls `plan` before it asks the user, and again
/// under the operator lock.
pub trait Change {
    /// `errors` holds one error for each host that could not be reached or read.
    fn plan(&self, facts: &AllFacts, errors: &[Error]) -> Result<Plan>;

    /// `up` returns its options here, so that its own [`passes`] run too.
    fn up_options(&self) -> Option<UpOptions<'_>> {
        None
    }

    fn confirm(&self, context: &Context, plan: &Plan, _facts: &AllFacts) -> Result<()> {
        confirm_restarts(&context.ui, plan)
    }

    async fn execute(&self, run: Run<'_>) -> Result<()>;
}

pub struct Applied {
    /// The executed plan. If nothing was changed, this is the plan that was shown.
    pub plan: Plan,
    /// Errors of the hosts that could not be reached or read.
    pub errors: Vec<Error>,
    /// Id of the entry in the audit log. `None` if nothing was changed.
    pub audit_id: Option<String>,
}

/// Shows the plan of a change, asks the user, and executes it under the operator lock. `command` is
/// the command as the user types it. With `--dry-run`, only shows the plan.
pub async fn apply(
    context: &Context,
    inventory: &Inventory,
    fleet: &Fleet,
    lock_wait: &LockWait,
    command: &str,
    change: &impl Change,
) -> Result<Applied> {
    let progress = common::progress(context);
    let work = async {
        loop {
            // While another command changes the hosts, a plan would soon be outdated. So wait until
            // this command has ended.
            if lock_wait.until_free(context, fleet).await && lock_wait.may_wait(context) {
                context.ui.say("the operator lock is free; making the plan");
            }
            lock::await_last_requests(fleet, &progress).await;
            let (facts, errors) = survey(fleet).await;
            let mut plan = match make_plan(context, inventory, change, &facts, &errors) {
                Ok(plan) => plan,
                Err(error) => return Err(lock::explain(error, fleet).await),
            };
            plan.foresee_quorum(inventory, &facts);
            if !context.json() {
                context.ui.data_wrapped(text(context, &plan));
            }
            if context.global.dry_run
                && let Some(Holder { who, what, .. }) = lock::live(fleet).await
            {
                context.ui.warn(format!(
                    "{who} is changing the hosts with {what:?}, so this plan may be outdated in a \
                     moment"
                ));
            }
            if plan.is_empty() || context.global.dry_run {
                return Ok(Applied { plan, errors, audit_id: None });
            }
            confirm_risks(context, &plan.risks)?;
            change.confirm(context, &plan, &facts)?;
            // The hosts may have changed while the user answered. So make the plan again.
            let execute = async |fleet: &Fleet| {
                let (facts, errors) = survey(fleet).await;
                let now = make_plan(context, inventory, change, &facts, &errors)?;
                if now.exceeds(&plan) {
                    return Err(plan::outdated());
                }
                change.execute(Run::new(inventory, &now, fleet, &progress)).await?;
                Ok((now, errors))
            };
            match lock_wait.hold(context, inventory, fleet, command, &progress, execute).await {
                Ok((id, (plan, errors))) => {
                    return Ok(Applied { plan, errors, audit_id: Some(id) });
                }
                Err(error) if error.kind == Kind::Outdated && lock_wait.may_wait(context) => {
                    context.ui.say("the hosts have changed; making a new plan");
                }
                Err(error) => return Err(error),
            }
        }
    };
    work.await.inspect_err(|error| {
        let (result, text) = (error::word(error.kind), context.ui.describe(error));
        context.print_result(json!({ "result": result, "error": text }));
    })
}

fn make_plan(
    context: &Context,
    inventory: &Inventory,
    change: &impl Change,
    facts: &AllFacts,
    unasked: &[Error],
) -> Result<Plan> {
    let input = passes::Input { context, inventory, facts, unasked, up: change.up_options() };
    let mut plan = change.plan(facts, unasked).map_err(|error| input.explain(error))?;
    passes::run(&mut plan, &input)?;
    if facts.is_empty() {
        // Without any answer, an empty plan does not mean that nothing is left to do.
        Error::merge(unasked.to_vec())?;
    }
    Ok(plan)
}

impl Applied {
    /// Prints the result of the command. The JSON output also contains the plan. Returns true if
    /// the caller should print what to do next.
    pub fn report(&self, context: &Context, command: &str, own: Value) -> bool {
        let plan = json!({
            "dry_run": context.global.dry_run,
            "summary": self.plan.summary(),
            "changes": self.plan.named_changes(),
            "steps": self.plan.schedule(),
            "plan": self.plan,
        });
        if self.audit_id.is_none() && !self.plan.is_empty() && !context.json() {
            context.ui.say("dry run: nothing was changed");
        }
        context.report(command, self.audit_id.as_deref(), merge(plan, own))
    }
}

fn text(context: &Context, plan: &Plan) -> String {
    let plan = Plan { notes: context.ui.merged(&plan.notes), ..plan.clone() };
    let text = styled(context, &plan.lines());
    let gap = if text.is_empty() { "" } else { "\n" };
    text + gap + &plan.summary()
}

/// Gives each line of a plan the colour of its sign.
pub fn styled(context: &Context, lines: &[String]) -> String {
    let mut text = String::new();
    for line in lines {
        let style = match line.trim_start().chars().next() {
            Some('+') => Style::Good,
            Some('-') => Style::Bad,
            Some('~' | '!') => Style::Warn,
            _ => Style::Plain,
        };
        text += &context.ui.on_stdout(line, style);
        text.push('\n');
    }
    text
}
