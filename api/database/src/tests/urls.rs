//! The parameters of connection URLs, against real servers.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    process::Command,
};

use super::*;

async fn connect(mount: &Mount, base: &Value, url: &str) -> Result<Response, Failure> {
    mount
        .run(
            Write,
            "config/db",
            merged(base, json!({ "connection_url": url })),
        )
        .await
}

/// Restarts the server with a certificate without extensions, and returns the PEM of its CA.
fn enable_tls(database: &mut Database) -> String {
    let (data, new_key) = (
        database.dir().join("data"),
        "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes",
    );
    for arguments in [
        format!("req -x509 {new_key} -subj /CN=ca -keyout ca.key -out ca.crt"),
        format!("req {new_key} -subj /CN=db -keyout server.key -out server.csr"),
        "x509 -req -in server.csr -CA ca.crt -CAkey ca.key -set_serial 2 -out server.crt"
            .to_owned(),
    ] {
        let output = Command::new("openssl")
            .args(arguments.split(' '))
            .current_dir(&data)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    for file in ["server.key", "server.crt"] {
        chown(
            data.join(file),
            Some(fs::metadata(&data).unwrap().uid()),
            None,
        )
        .unwrap();
    }
    database.sql("ALTER SYSTEM SET ssl = on");
    database.stop();
    database.start();
    fs::read_to_string(data.join("ca.crt")).unwrap()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgresql_tls_is_never_weaker_than_requested() {
    let mut database = Database::postgresql();
    let (mount, base) = (mount("postgresql-tls"), postgresql(&database));
    let keywords = format!(
        "host=127.0.0.1 port={} user={{{{username}}}} password={{{{password}}}}",
        database.port
    );
    let with = |more: &str| format!("{keywords}{more}");
    connect(&mount, &base, &keywords).await.unwrap();
    for more in [
        "\nsslmode=require",
        "\tsslmode = 'require'",
        " sslrootcert=system",
        " sslrootcert=system sslmode=disable",
    ] {
        assert_fails(
            connect(&mount, &base, &with(more)).await,
            "does not support TLS",
        );
    }
    assert_fails(
        connect(&mount, &base, &with(" channel_binding=require")).await,
        "channel binding",
    );

    let ca = enable_tls(&mut database);
    for more in ["", " sslmode=require channel_binding=require"] {
        connect(&mount, &base, &with(more)).await.unwrap();
    }
    for more in [" sslrootcert=system", " sslmode=verify-ca"] {
        assert_fails(connect(&mount, &base, &with(more)).await, "UnknownIssuer");
    }
    // A server that has TLS, and admits this client only without.
    let rules = database.dir().join("data/pg_hba.conf");
    fs::write(rules, "local all all trust\nhostnossl all nossl 127.0.0.1/32 trust\nhostssl all postgres 127.0.0.1/32 scram-sha-256\n").unwrap();
    database.sql("CREATE ROLE nossl LOGIN");
    database.stop();
    database.start();
    connect(&mount, &base, &with(" user=nossl dbname=postgres"))
        .await
        .unwrap();
    assert_fails(
        connect(
            &mount,
            &base,
            &with(" user=nossl dbname=postgres sslmode=require"),
        )
        .await,
        "pg_hba.conf",
    );

    let base = merged(&base, json!({ "tls_ca": ca }));
    connect(&mount, &base, &with(" sslmode=verify-ca"))
        .await
        .unwrap();
    assert_fails(
        connect(&mount, &base, &with(" sslmode=verify-full")).await,
        "name",
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgresql_parameters_take_effect() {
    let database = Database::postgresql();
    let (mount, base) = (mount("postgresql-parameters"), postgresql(&database));
    let (url, port, socket) = (
        text(&base["connection_url"]),
        database.port,
        database.dir().display(),
    );
    database.sql("CREATE SCHEMA s; CREATE TABLE s.seen (settings text)");
    let query = "search_path=s,public&statement_timeout=7000&TimeZone=Etc/GMT-1&default_query_exec_mode=exec&options=-c+lock_timeout%3D3s";
    connect(&mount, &base, &format!("{url}?{query}"))
        .await
        .unwrap();
    let record = "INSERT INTO seen SELECT concat_ws(' ', current_setting('statement_timeout'), current_setting('lock_timeout'), current_setting('TimeZone'))";
    mount
        .run(
            Write,
            "roles/app",
            json!({ "db_name": "db", "creation_statements": record }),
        )
        .await
        .unwrap();
    mount.run(Read, "creds/app", "{}").await.unwrap();
    assert_eq!(database.sql("TABLE s.seen"), "7s 3s Etc/GMT-1");

    for url in [
        format!("{url}?target_session_attrs=primary"),
        format!("{url}?target_session_attrs=read-write&load_balance_hosts=random"),
        format!("{url}?target_session_attrs=prefer-standby"),
        format!("host={socket} port={port} user=postgres database=postgres sslmode=disable"),
        format!("postgresql://postgres@/postgres?host={socket}&port={port}&sslmode=require"),
        format!("host={socket}/none,{socket} port={port} user=postgres"),
    ] {
        connect(&mount, &base, &url).await.unwrap();
    }
    for (query, error) in [
        ("target_session_attrs=standby", "does not match"),
        ("target_session_attrs=read-only", "does not match"),
        ("database=none", "does not exist"),
        ("nope=1", "unrecognized configuration parameter"),
        ("statement_timeout={{password}}", "{{password}}"),
    ] {
        assert_fails(
            connect(&mount, &base, &format!("{url}?{query}")).await,
            error,
        );
    }
}

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn mysql_parameters_take_effect() {
    let database = Database::mariadb();
    let mount = mount("mysql-parameters");
    let base = merged(
        &mariadb(&database),
        json!({ "plugin_name": "mysql-rds-database-plugin" }),
    );
    let url = text(&base["connection_url"]);
    database.sql("CREATE DATABASE s; CREATE TABLE s.seen (settings text)");
    let record = "INSERT INTO s.seen SELECT concat_ws(' ', @@sql_log_bin + 0, @@time_zone, @@character_set_client)";
    mount
        .run(
            Write,
            "roles/app",
            json!({ "db_name": "db", "creation_statements": record }),
        )
        .await
        .unwrap();
    let query =
        "sql_log_bin=0&time_zone=%27%2B02:00%27&charset=none,latin1&parseTime=true&tls=preferred";
    connect(&mount, &base, &format!("{url}?{query}"))
        .await
        .unwrap();
    let issued = mount.run(Read, "creds/app", "{}").await.unwrap();
    assert_eq!(text(&json_of(&issued)["username"]).len(), 16);
    assert_eq!(database.sql("SELECT * FROM s.seen"), "0 +02:00 latin1");

    assert!(
        connect(&mount, &base, &format!("{url}?tls=true"))
            .await
            .is_err()
    );
    let unknown = format!("{url}?nope=1");
    assert_fails(
        connect(&mount, &base, &unknown).await,
        "Unknown system variable",
    );
    // Version 0.1.0 has stored such URLs.
    connect(
        &mount,
        &merged(&base, json!({ "verify_connection": false })),
        &format!(
            "{unknown}&time_zone=Nowhere&sql_mode=nope&max_connections=5&version=1&wait_timeout=1h"
        ),
    )
    .await
    .unwrap();
    revoke(&mount, &kept(&issued)).await.unwrap();
}
