# One node without discovery or metrics.
export GARAGE_CONFIG_FILE=$PWD/garage.toml
cat > garage.toml << END
metadata_dir = "$PWD/meta"
data_dir = "$PWD/data"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:$((PORT + 1))"
rpc_public_addr = "127.0.0.1:$((PORT + 1))"
rpc_secret = "$(printf %064d 1)"
s3_api = { api_bind_addr = "127.0.0.1:$PORT", s3_region = "us-east-1" }
END
garage server &
retry garage status
garage layout assign --zone here --capacity 1G "$(garage node id --quiet | cut -d@ -f1)"
garage layout apply --version 1
garage key import --yes "$KEY" "$SECRET"
garage key allow --create-bucket "$KEY"
create_bucket
