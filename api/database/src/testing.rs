//! Real databases for tests: Debian's packages `postgresql`, `mariadb-server` and `redis-server`,
//! each started with data of its own on a loopback port.
//!
//! Part of the library so that other crates' tests can use it. The server does not use it.
#![expect(
    clippy::expect_used,
    clippy::panic,
    missing_docs,
    reason = "a test stops at the first surprise"
)]

use std::{
    fs,
    hash::{BuildHasher as _, RandomState},
    net::TcpListener,
    os::unix::fs::{MetadataExt as _, chown},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

/// The superuser's password.
pub const PASSWORD: &str = "root: p'w\\d";
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A database that runs until it is dropped.
pub struct Database {
    kind: TestDatabaseKind,
    dir: PathBuf,
    pub port: u16,
    process: Option<Child>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TestDatabaseKind {
    Postgresql,
    MariaDb,
    Redis,
}

impl TestDatabaseKind {
    /// The system user that runs the database if the tests run as root, because databases refuse to
    /// run as root.
    fn system_user(self) -> &'static str {
        match self {
            Self::Postgresql => "postgres",
            Self::MariaDb => "mysql",
            Self::Redis => "redis",
        }
    }
}

fn is_root() -> bool {
    fs::metadata("/proc/self").expect("stat /proc/self").uid() == 0
}

/// Finds a program of a Debian package, which need not be on the `PATH`.
fn find_program(name: &str) -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let versions = versions.filter_map(|entry| Some(entry.ok()?.path().join("bin")));
    let mut folders: Vec<_> = versions.collect();
    folders.sort();
    folders.reverse();
    folders.extend(["/usr/sbin", "/usr/bin"].map(PathBuf::from));
    let mut program = folders.iter().map(|folder| folder.join(name));
    let program = program.find(|path| path.exists());
    program.unwrap_or_else(|| {
        panic!("{name} is missing: apt-get install postgresql mariadb-server redis-server")
    })
}

impl Database {
    #[must_use]
    pub fn postgresql() -> Self {
        let database = Self::prepare(TestDatabaseKind::Postgresql);
        let password = database.dir.join("password");
        fs::write(&password, PASSWORD).expect("write the password file");
        let mut init = database.command("initdb");
        init.args([
            "-U",
            "postgres",
            "--auth-host=scram-sha-256",
            "--auth-local=trust",
            "--no-sync",
            "-D",
        ])
        .arg(database.dir.join("data"))
        .arg("--pwfile")
        .arg(&password);
        run_to_success(init);
        database.start_on_free_port()
    }

    #[must_use]
    pub fn mariadb() -> Self {
        let database = Self::prepare(TestDatabaseKind::MariaDb);
        let mut init = database.command("mariadb-install-db");
        init.args([
            "--no-defaults",
            "--skip-test-db",
            "--auth-root-authentication-method=normal",
        ])
        .arg(format!("--datadir={}", database.dir.join("data").display()));
        run_to_success(init);
        let database = database.start_on_free_port();
        let password = PASSWORD.replace('\\', "\\\\").replace('\'', "''");
        database.sql(&format!(
            "CREATE USER admin@'%' IDENTIFIED BY '{password}'; GRANT ALL ON *.* TO admin@'%' WITH \
             GRANT OPTION"
        ));
        database
    }

    #[must_use]
    pub fn redis() -> Self {
        let database = Self::prepare(TestDatabaseKind::Redis).start_on_free_port();
        let mut command = Command::new(find_program("redis-cli"));
        command.args([
            "-e",
            "-p",
            &database.port.to_string(),
            "ACL",
            "SETUSER",
            "admin",
            "on",
        ]);
        command.args([&format!(">{PASSWORD}"), "~*", "+@all"]);
        run_to_success(command);
        database
    }

    fn prepare(kind: TestDatabaseKind) -> Self {
        let name = format!("strongroom-{}-{}", kind.system_user(), std::process::id());
        // Keep the name short: the length of a socket's path is limited.
        let random = RandomState::new().hash_one(&name) % 1_000_000;
        let dir = std::env::temp_dir().join(format!("{name}-{random}"));
        fs::create_dir(&dir).expect("create the database's directory");
        if is_root() {
            let id = |flag| {
                let output = Command::new("id").args([flag, kind.system_user()]).output();
                let text =
                    String::from_utf8(output.expect("run `id`").stdout).expect("`id` prints UTF-8");
                text.trim().parse().ok()
            };
            chown(&dir, id("-u"), id("-g")).expect("chown the database's directory");
        }
        Self {
            kind,
            dir,
            port: 0,
            process: None,
        }
    }

    /// A command that runs the program `name`, never as root.
    fn command(&self, name: &str) -> Command {
        let mut command = Command::new("setpriv");
        if is_root() {
            let user = self.kind.system_user();
            command.args(["--reuid", user, "--regid", user, "--init-groups"]);
        }
        command
            .arg("--")
            .arg(find_program(name))
            .current_dir(&self.dir);
        command
    }

    /// Chooses the port as late as possible, because another process can take it until the database
    /// listens.
    fn start_on_free_port(mut self) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind a free port");
        self.port = listener
            .local_addr()
            .expect("read the bound address")
            .port();
        drop(listener);
        self.start();
        self
    }

    /// Starts the database with its existing data, and waits until it responds.
    pub fn start(&mut self) {
        let data = self.dir.join("data");
        let mut command = match self.kind {
            TestDatabaseKind::Postgresql => {
                let mut command = self.command("postgres");
                command
                    .arg("-D")
                    .arg(&data)
                    .arg("-k")
                    .arg(&self.dir)
                    .args(["-c", "fsync=off", "-c", "listen_addresses=127.0.0.1", "-p"])
                    .arg(self.port.to_string());
                command
            }
            TestDatabaseKind::MariaDb => {
                let mut command = self.command("mariadbd");
                command
                    .args([
                        "--no-defaults",
                        "--bind-address=127.0.0.1",
                        "--innodb-flush-log-at-trx-commit=0",
                    ])
                    .arg(format!("--datadir={}", data.display()))
                    .arg(format!("--socket={}", self.dir.join("socket").display()))
                    .arg(format!("--port={}", self.port));
                command
            }
            TestDatabaseKind::Redis => {
                let mut command = self.command("redis-server");
                command.args([
                    "--bind",
                    "127.0.0.1",
                    "--save",
                    "",
                    "--port",
                    &self.port.to_string(),
                ]);
                command
            }
        };

        let log = fs::File::create(self.dir.join("log")).expect("create the log file");
        command.stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn().expect("spawn the database"));

        let started_at = Instant::now();
        let probe = match self.kind {
            TestDatabaseKind::Redis => "PING",
            TestDatabaseKind::Postgresql | TestDatabaseKind::MariaDb => "SELECT 1",
        };
        while self.try_sql(probe).is_none() {
            let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
            assert!(
                started_at.elapsed() <= STARTUP_TIMEOUT,
                "the database does not start: {log}"
            );
            // PostgreSQL exits at startup while children of a killed server are still running.
            let process = self.process.as_mut().expect("the database was spawned");
            if log.contains("pre-existing shared memory block")
                && matches!(process.try_wait(), Ok(Some(_)))
            {
                self.process = Some(command.spawn().expect("respawn the database"));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Kills the database.
    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            // PostgreSQL's children exit when their parent does.
            let _ = process.kill();
            let _ = process.wait();
            let _ = fs::remove_file(self.dir.join("data/postmaster.pid"));
        }
    }

    /// Runs statements as the superuser, and returns a line for each row.
    pub fn sql(&self, statements: &str) -> String {
        let output = self.try_sql(statements);
        output.unwrap_or_else(|| panic!("the database rejected {statements}"))
    }

    fn try_sql(&self, statements: &str) -> Option<String> {
        self.run_client(None, statements)
    }

    /// As [`Self::sql`], as another user. Returns `None` if the login or a statement is rejected.
    #[must_use]
    pub fn sql_as(&self, user: &str, password: &str, statements: &str) -> Option<String> {
        self.run_client(Some((user, password)), statements)
    }

    fn run_client(&self, credentials: Option<(&str, &str)>, statements: &str) -> Option<String> {
        let (user, password) = credentials.unwrap_or_default();
        let mut command = match self.kind {
            TestDatabaseKind::Postgresql => {
                let mut command = Command::new(find_program("psql"));
                let (host, user) = match credentials {
                    Some(_) => (Path::new("127.0.0.1"), user),
                    None => (self.dir.as_path(), "postgres"),
                };
                command
                    .arg("-h")
                    .arg(host)
                    .arg("-p")
                    .arg(self.port.to_string());
                command.args([
                    "-U",
                    user,
                    "-d",
                    "postgres",
                    "-wAXqt",
                    "-v",
                    "ON_ERROR_STOP=1",
                    "-c",
                    statements,
                ]);
                command.env("PGPASSWORD", password);
                command
            }
            TestDatabaseKind::MariaDb => {
                let mut command = Command::new(find_program("mariadb"));
                command.args(["--no-defaults", "-N", "-B"]);
                match credentials {
                    Some(_) => {
                        command.args(["-h", "127.0.0.1", "-P", &self.port.to_string(), "-u", user]);
                        command.env("MYSQL_PWD", password);
                    }
                    None => {
                        command
                            .args(["-u", "root", "-S"])
                            .arg(self.dir.join("socket"));
                    }
                }
                command.args(["-e", statements]);
                command
            }
            TestDatabaseKind::Redis => {
                let mut command = Command::new(find_program("redis-cli"));
                command.args(["-e", "-p", &self.port.to_string()]);
                if credentials.is_some() {
                    command.args(["--user", user, "--no-auth-warning"]);
                    command.env("REDISCLI_AUTH", password);
                }
                command.args(statements.split(' '));
                command
            }
        };

        let output = command.output().expect("run the database's client");
        let text = String::from_utf8_lossy(&output.stdout);
        // After a failed login, redis-cli continues as the default user.
        let is_refused = output.stderr.starts_with(b"AUTH failed");
        (output.status.success() && !is_refused).then(|| text.trim().to_owned())
    }

    /// The names of the users that the engine has generated.
    #[must_use]
    pub fn users(&self) -> Vec<String> {
        let names = match self.kind {
            TestDatabaseKind::Postgresql => {
                "SELECT rolname FROM pg_roles WHERE rolname LIKE 'v-%' ORDER BY 1"
            }
            TestDatabaseKind::Redis => "ACL USERS",
            TestDatabaseKind::MariaDb => {
                "SELECT User FROM mysql.user WHERE User LIKE 'v-%' ORDER BY 1"
            }
        };
        let names = self.sql(names);
        let is_generated = |name: &&str| name.starts_with(['v', 'V']);
        names
            .lines()
            .filter(is_generated)
            .map(str::to_owned)
            .collect()
    }

    /// The directory with the database's data, socket and log.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.stop();
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn run_to_success(mut command: Command) {
    let output = command.output().expect("run the command");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
}
