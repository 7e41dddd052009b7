<?xml version="1.0" encoding="UTF-8"?>
<!-- Lists the jars of the proxy that ci/proxy tests, which ci/pulsar installs. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>folio.interop</groupId>
  <artifactId>pulsar-proxy</artifactId>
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
        <version>4.0.8</version>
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
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>pulsar-proxy</artifactId>
      <version>4.0.8</version>
      <exclusions>
        <!-- The proxy is given the server's URLs, and uses no metadata store. -->
        <exclusion>
          <groupId>org.apache.pulsar</groupId>
          <artifactId>jetcd-core-shaded</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
    <!-- Some mirrors lack version 4.0.8 of this module, which only exports metrics. -->
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>pulsar-opentelemetry</artifactId>
      <version>4.0.7</version>
    </dependency>
  </dependencies>
</project>
