<?xml version="1.0" encoding="UTF-8"?>
<!-- Lists the Apache Pulsar 4 jars that ci/pulsar installs: one profile for the older server, one for the tools. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>folio.interop</groupId>
  <artifactId>pulsar-reference</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <!-- Disables the repositories that Pulsar's pom adds, so that every jar comes from Maven Central. -->
  <repositories>
    <repository>
      <id>confluent</id>
      <url>file:///nonexistent</url>
      <releases><enabled>false</enabled></releases>
      <snapshots><enabled>false</enabled></snapshots>
    </repository>
    <repository>
      <id>maven.restlet.org</id>
      <url>file:///nonexistent</url>
      <releases><enabled>false</enabled></releases>
      <snapshots><enabled>false</enabled></snapshots>
    </repository>
  </repositories>

  <!-- Selects the versions of Netty, Jetty, Jackson and the rest that the Pulsar release uses. -->
  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.apache.pulsar</groupId>
        <artifactId>pulsar</artifactId>
        <version>${pulsar.version}</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>

  <dependencies>
    <dependency>
      <groupId>org.apache.logging.log4j</groupId>
      <artifactId>log4j-core</artifactId>
    </dependency>
    <dependency>
      <groupId>org.apache.logging.log4j</groupId>
      <artifactId>log4j-slf4j2-impl</artifactId>
    </dependency>
  </dependencies>

  <profiles>
    <profile>
      <id>server</id>
      <properties>
        <pulsar.version>4.0.7</pulsar.version>
      </properties>
      <dependencies>
        <dependency>
          <groupId>org.apache.pulsar</groupId>
          <artifactId>pulsar-broker</artifactId>
          <version>${pulsar.version}</version>
          <exclusions>
            <!-- Standalone stores its metadata in RocksDB, not etcd. -->
            <exclusion>
              <groupId>org.apache.pulsar</groupId>
              <artifactId>jetcd-core-shaded</artifactId>
            </exclusion>
          </exclusions>
        </dependency>
        <dependency>
          <groupId>io.dropwizard.metrics</groupId>
          <artifactId>metrics-core</artifactId>
        </dependency>
        <dependency>
          <groupId>org.xerial.snappy</groupId>
          <artifactId>snappy-java</artifactId>
        </dependency>
      </dependencies>
    </profile>
    <profile>
      <id>tools</id>
      <properties>
        <pulsar.version>4.0.8</pulsar.version>
      </properties>
      <dependencies>
        <dependency>
          <groupId>org.apache.pulsar</groupId>
          <artifactId>pulsar-testclient</artifactId>
          <version>${pulsar.version}</version>
          <exclusions>
            <!-- Only the server uses it. -->
            <exclusion>
              <groupId>org.apache.pulsar</groupId>
              <artifactId>pulsar-opentelemetry</artifactId>
            </exclusion>
            <!-- Only the server uses it. -->
            <exclusion>
              <groupId>org.apache.pulsar</groupId>
              <artifactId>jetcd-core-shaded</artifactId>
            </exclusion>
          </exclusions>
        </dependency>
        <dependency>
          <groupId>org.apache.pulsar</groupId>
          <artifactId>pulsar-client-tools</artifactId>
          <version>${pulsar.version}</version>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
